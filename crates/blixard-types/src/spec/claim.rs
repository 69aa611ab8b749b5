//! Resources that are fixed in a runner at evaluation, and that only one VM may have.

use std::collections::BTreeSet;
use std::fmt;

use super::{InterfaceKind, Spec};

/// A resource that only one VM may have at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Claim {
    /// The name of a host interface.
    Interface(String),
    /// A MAC address, in lower case.
    Mac(String),
    /// A vsock context ID.
    VsockCid(u32),
}

impl fmt::Display for Claim {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interface(id) => write!(out, "the interface {id}"),
            Self::Mac(mac) => write!(out, "the MAC address {mac}"),
            Self::VsockCid(cid) => write!(out, "the vsock context id {cid}"),
        }
    }
}

impl Claim {
    /// The text that a rejected deployment stores in the replicated state. It is hashed and must not change, which also
    /// applies to the variants for which it is the `Display` text.
    #[must_use]
    pub fn stored_text(&self) -> String {
        match self {
            Self::Mac(mac) => format!("the hardware address {mac}"),
            Self::Interface(_) | Self::VsockCid(_) => self.to_string(),
        }
    }
}

impl Spec {
    /// The claims of this VM. A user-mode interface claims nothing, because no other VM can see its name or address.
    #[must_use]
    pub fn claims(&self) -> BTreeSet<Claim> {
        let outside = self.interfaces.iter().filter(|interface| interface.kind != InterfaceKind::User);
        let of_interface = outside
            .flat_map(|one| [Claim::Interface(one.id.clone()), Claim::Mac(one.mac.to_ascii_lowercase())]);
        of_interface.chain(self.vsock_cid.map(Claim::VsockCid)).collect()
    }
}
