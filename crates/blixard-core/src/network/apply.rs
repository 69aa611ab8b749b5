//! Applies the commands of the cluster network, and allocates the addresses of VMs.
//!
//! The attachment of a placed VM changes only together with its target generation: addresses are allocated by a new
//! generation or a new placement, and the range cannot change while a placed VM has an address.

use std::collections::BTreeSet;

use blixard_model::network::AddressRange;
use blixard_model::{NodeId, VmId};

use crate::apply::ApplyContext;
use crate::model::command::{DeployedVm, NetworkCommand, Outcome, VmChange};
use crate::model::rejection::{NetworkRejection, Rejection};
use crate::model::{ClusterState, EventKind, Feature, NodeReport, Role, Tunnel};

impl ClusterState {
    pub(crate) fn change_network(
        &mut self,
        command: &NetworkCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(Feature::ClusterNetwork) {
            return Err(NetworkRejection::Unsupported.into());
        }
        match command {
            NetworkCommand::Enable { range } => self.enable_network(*range, context),
            NetworkCommand::AnnounceTunnel { node, key, port } => {
                self.announce_tunnel(*node, key, *port, context)
            }
            NetworkCommand::Report { node, report } => self.record_report(*node, report, context),
        }
    }

    fn record_report(
        &mut self,
        node: NodeId,
        report: &NodeReport,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.known_node(node)?;
        if !self.has(Feature::NetworkReport) || !report.is_within_limits() {
            return Err(NetworkRejection::InvalidReport { node }.into());
        }
        let before = self.network.reports.get(&node).cloned().unwrap_or_default();
        if before == *report {
            return Ok(Outcome::Unchanged);
        }
        for &conflict in before.conflicts.difference(&report.conflicts) {
            self.note(context, EventKind::PortConflictEnded { node, conflict });
        }
        for &conflict in report.conflicts.difference(&before.conflicts) {
            self.note(context, EventKind::PortConflict { node, conflict });
        }
        self.network.reports.insert(node, report.clone());
        self.network.tunnel_revision = context.revision;
        Ok(context.changed())
    }

    fn enable_network(&mut self, range: AddressRange, context: ApplyContext) -> Result<Outcome, Rejection> {
        if let Some(current) = self.network.range {
            if current == range {
                return Ok(Outcome::Unchanged);
            }
            let is_placed = |id: &&VmId| self.vms.get(*id).is_some_and(|vm| vm.run.host().is_some());
            if let Some(vm) = self.network.addresses.keys().find(is_placed) {
                return Err(NetworkRejection::RangeInUse { range: current, vm: vm.clone() }.into());
            }
        }
        self.check_range(range, &BTreeSet::new(), None)?;
        let network = &mut self.network;
        let vms = std::mem::take(&mut network.addresses);
        let tunnels = std::mem::take(&mut network.tunnels);
        (network.range, network.cursor, network.range_revision) = (Some(range), 0, context.revision);
        network.addresses = vms.keys().cloned().zip(network.allocate(vms.len())).collect();
        let free = network.allocate(tunnels.len());
        let moved = tunnels.into_iter().zip(free);
        network.tunnels =
            moved.map(|((node, tunnel), address)| (node, Tunnel { address, ..tunnel })).collect();
        Ok(context.changed())
    }

    fn announce_tunnel(
        &mut self,
        node: NodeId,
        key: &str,
        port: u16,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.known_node(node)?.roles.contains(&Role::Host) {
            return Err(Rejection::NotAHost { node });
        }
        let range = self.network.range.ok_or(NetworkRejection::Disabled)?;
        if !is_tunnel_key(key) || port == 0 {
            return Err(NetworkRejection::InvalidTunnel { node }.into());
        }
        let tunnels = &self.network.tunnels;
        if let Some((&other, _)) = tunnels.iter().find(|&(&other, tunnel)| other != node && tunnel.key == key)
        {
            return Err(NetworkRejection::KeyTaken { node, other }.into());
        }
        let address = match tunnels.get(&node) {
            Some(tunnel) if tunnel.key == key && tunnel.port == port => return Ok(Outcome::Unchanged),
            Some(tunnel) => tunnel.address,
            None => {
                let needed = self.check_range(range, &BTreeSet::new(), Some(node))?;
                self.network.allocate(1).pop().ok_or(NetworkRejection::RangeFull { range, needed })?
            }
        };
        self.network.tunnels.insert(node, Tunnel { address, key: key.to_owned(), port });
        self.network.tunnel_revision = context.revision;
        Ok(context.changed())
    }

    /// Allocates addresses to the VMs that a deployment has added or changed. An unchanged VM keeps running, and so
    /// could not use one.
    pub(crate) fn address_deployed(&mut self, deployed: &[DeployedVm]) {
        self.allocate_addresses(
            deployed.iter().filter(|entry| entry.change != VmChange::Unchanged).map(|entry| &entry.vm),
        );
    }

    /// Allocates an address to each of these VMs that uses the cluster network and has none.
    pub(crate) fn allocate_addresses<'a>(&mut self, vms: impl IntoIterator<Item = &'a VmId>) {
        let lacks = |id: &&VmId| self.vms.get(*id).is_some_and(|vm| self.lacks_address(id, vm));
        let ids: Vec<&VmId> = vms.into_iter().collect();
        let mut vms: Vec<VmId> = ids.iter().copied().filter(lacks).cloned().collect();
        let has_address = |id: &VmId| self.network.addresses.contains_key(id);
        let spares =
            ids.into_iter().filter(|id| has_address(id) || lacks(id)).filter_map(|id| self.spare_name(id));
        vms.extend(spares.filter(|spare| !has_address(spare)));
        let free = self.network.allocate(vms.len());
        self.network.addresses.extend(vms.into_iter().zip(free));
    }
}

/// Whether the text is the canonical base64 of 32 bytes, so that equal keys have equal texts.
fn is_tunnel_key(text: &str) -> bool {
    let [digits @ .., last, b'='] = text.as_bytes() else { return false };
    digits.len() == 42
        && digits.iter().all(|digit| digit.is_ascii_alphanumeric() || b"+/".contains(digit))
        && b"AEIMQUYcgkosw048".contains(last)
}

#[cfg(test)]
mod tests;
