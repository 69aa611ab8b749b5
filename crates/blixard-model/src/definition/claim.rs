//! Claims: resources such as MAC addresses, which are fixed when a VM is built and which only one VM may have.

use std::collections::BTreeSet;
use std::fmt;

use super::{Definition, Protocol};

/// A resource that only one VM may have at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Claim {
    /// The name of a network interface on the host.
    Interface(String),
    /// A MAC address, in lower case.
    Mac(String),
    /// A vsock context ID.
    VsockCid(u32),
    /// A port that is published on every host.
    Port(Protocol, u16),
}

impl fmt::Display for Claim {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interface(id) => write!(out, "the interface {id}"),
            Self::Mac(mac) => write!(out, "the MAC address {mac}"),
            Self::VsockCid(cid) => write!(out, "the vsock context id {cid}"),
            Self::Port(protocol, port) => write!(out, "the published port {port}/{protocol}"),
        }
    }
}

impl Claim {
    /// The description of this resource that a rejected deployment stores in the replicated state. The servers compare
    /// a hash of that state, so the text must not change, even where it is the `Display` text.
    pub fn stored_text(&self) -> String {
        match self {
            Self::Mac(mac) => format!("the hardware address {mac}"),
            Self::Interface(_) | Self::VsockCid(_) | Self::Port(..) => self.to_string(),
        }
    }
}

impl Definition {
    /// The resources that only this VM may have, such as its MAC addresses. A user-mode interface claims nothing,
    /// because no other VM can see its name or address.
    pub fn claims(&self) -> BTreeSet<Claim> {
        let of_interface = self.host_interfaces().flat_map(|interface| {
            [Claim::Interface(interface.id.clone()), Claim::Mac(interface.mac.to_ascii_lowercase())]
        });
        let ports = self.ports.values().filter_map(|port| Some(Claim::Port(port.protocol, port.publish?)));
        let on_lans = self.lans().filter_map(|(_, mac)| Some(Claim::Mac(mac?.to_ascii_lowercase())));
        of_interface.chain(on_lans).chain(self.vsock_cid.map(Claim::VsockCid)).chain(ports).collect()
    }
}
