//! Namespaces whose packets the host takes for those of other machines, or of guests with their own taps.

use std::net::Ipv4Addr;

use blixard_core::ports::host_network::HostNetworkError;

use super::namespace::{Namespace, link_commands};
use crate::command::run;
use crate::interfaces::{self, Interfaces};

/// Both ends of an outsider's link have this address, so that neither needs ARP.
const OUTSIDER_ADDRESS: &str = "02:00:00:00:00:01";
/// A bridge takes the lowest address of its ports, so this one does not change it.
const BRIDGE_PORT_ADDRESS: &str = "fe:ff:ff:ff:ff:fe";
const START: &str = "link set probe up\nroute add default dev probe\n";

/// Everything that a stand-in depends on. It is created again when any of that changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StandIn {
    /// The name of its link on the host.
    pub(super) link: String,
    /// The interface that its packets enter through.
    pub(super) interface: String,
    /// Differs once another program has replaced the interface.
    pub(super) interface_index: u32,
    pub(super) sources: Vec<Ipv4Addr>,
    pub(super) is_on_bridge: bool,
}

impl StandIn {
    pub(super) async fn create(&self) -> Result<Namespace, HostNetworkError> {
        if interfaces::index(&self.link).is_some() {
            // The kernel would remove the link only some time after its namespace.
            let _ = run(&format!("ip link delete {}", self.link), "").await;
        }
        if self.is_on_bridge { self.join_bridge().await } else { self.redirect().await }
    }

    /// `tc` makes the packets arrive on the interface, and changes only the stand-in's link.
    async fn redirect(&self) -> Result<Namespace, HostNetworkError> {
        let Self { link, interface, sources, .. } = self;
        let commands = link_commands(link, OUTSIDER_ADDRESS, "arp off", sources);
        let namespace =
            Namespace::create(format!("{commands}link set probe address {OUTSIDER_ADDRESS}\n{START}"))
                .await?;
        let redirect = format!(
            "qdisc add dev {link} ingress\n\
             filter add dev {link} ingress protocol ip u32 match u32 0 0 action mirred ingress redirect dev {interface}\n"
        );
        run("tc -batch -", &redirect).await?;
        run(&format!("ip link set {link} up"), "").await?;
        Ok(namespace)
    }

    /// Without ARP, a frame is addressed to its sender. So the bridge forwards it back to this port, and to no other.
    async fn join_bridge(&self) -> Result<Namespace, HostNetworkError> {
        let Self { link, interface, sources, .. } = self;
        // A bridge also takes the lowest MTU of its ports.
        let mut commands = link_commands(link, BRIDGE_PORT_ADDRESS, "mtu 65535 arp off", sources);
        if std::path::Path::new("/proc/sys/net/ipv6").exists() {
            // Otherwise it would ask the LAN for routers.
            commands += "link set probe addrgenmode none\n";
        }
        let namespace = Namespace::create(commands + START).await?;
        let join = format!(
            "link set {link} master {interface}\n\
             link set {link} type bridge_slave hairpin on flood off mcast_flood off\nlink set {link} up\n"
        );
        run("ip -batch -", &join).await?;
        Ok(namespace)
    }

    /// Whether its packets can reach the firewall. With STP, a new port of a bridge first listens for a while.
    pub(super) fn is_ready(&self) -> bool {
        const FORWARDING: &str = "3";
        !self.is_on_bridge
            || interfaces::attribute(&self.link, "brport/state").is_some_and(|state| state == FORWARDING)
    }

    /// Whether another program has left its link as it was.
    pub(super) fn is_intact(&self, found: &Interfaces) -> bool {
        let is_up = found.get(&self.link).is_some_and(|link| link.is_up);
        is_up && (!self.is_on_bridge || interfaces::attribute(&self.link, "brport/state").is_some())
    }
}
