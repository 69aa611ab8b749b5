//! Collects the connections that `egress` has refused. A set that cannot be read counts as empty.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_core::network::hypervisor;
use blixard_core::network::map::NetworkMap;
use blixard_core::network::refusals::{SET, SHOWN_MAX, SHOWN_SECONDS};
use blixard_core::ports::host_network::Refusals;
use blixard_model::VmId;
use blixard_model::network::AddressRange;
use netlink_packet_netfilter::NetfilterProtoFamily;
use parking_lot::{Mutex, MutexGuard};
use rustix::net::netlink::NETFILTER;
use tokio::time::Instant;

use crate::{netlink, sets};

const ACTION: &str = "read the refused connections";

/// When each destination was last refused.
type Attempts = BTreeMap<VmId, BTreeMap<Ipv4Addr, Instant>>;

/// The refusals on the cluster network, whose set is lost with each change of the host's table.
#[derive(Default)]
pub(crate) struct RefusalLog(Mutex<Attempts>);

impl RefusalLog {
    fn recent(&self) -> MutexGuard<'_, Attempts> {
        let mut attempts = self.0.lock();
        attempts.retain(|_, destinations| {
            destinations.retain(|_, at| at.elapsed().as_secs() < SHOWN_SECONDS);
            !destinations.is_empty()
        });
        attempts
    }

    pub(crate) async fn collect(&self, map: &NetworkMap) {
        let read = netlink::with_socket(NETFILTER, ACTION, |netlink| {
            sets::keys(netlink, NetfilterProtoFamily::IPv4, "blixard", SET)
        });
        let keys = read.await.unwrap_or_default();
        let mut attempts = self.recent();
        for [source, destination] in keys.into_iter().map(|key| key.map(Ipv4Addr::from)) {
            let Some((vm, _)) = map.vms.iter().find(|(_, vm)| vm.address == source) else { continue };
            let destinations = attempts.entry(vm.clone()).or_default();
            if destinations.len() < SHOWN_MAX || destinations.contains_key(&destination) {
                destinations.insert(destination, Instant::now());
            }
        }
    }

    /// Adds those of the hypervisors' tables, except for the cluster's `range`, which no option opens to a hypervisor.
    pub(crate) async fn of(&self, instances: BTreeSet<VmId>, range: Option<AddressRange>) -> Refusals {
        let mut all: Refusals = (self.recent().iter())
            .filter(|(vm, _)| instances.contains(vm))
            .map(|(vm, destinations)| (vm.clone(), destinations.keys().copied().collect()))
            .collect();
        let read = netlink::with_socket(NETFILTER, ACTION, move |netlink| {
            let of_instance = |vm: VmId| {
                let keys = sets::keys(netlink, NetfilterProtoFamily::Inet, &hypervisor::table_name(&vm), SET)
                    .ok()?;
                let destinations: BTreeSet<_> = keys
                    .into_iter()
                    .map(|[_, destination]| Ipv4Addr::from(destination))
                    .filter(|address| !range.is_some_and(|range| range.contains(*address)))
                    .collect();
                (!destinations.is_empty()).then(|| (vm, destinations.into_iter().take(SHOWN_MAX).collect()))
            };
            Ok(instances.into_iter().filter_map(of_instance).collect::<Refusals>())
        });
        all.extend(read.await.unwrap_or_default());
        all
    }
}
