//! The address or the command of a health check.

use std::net::Ipv4Addr;

use serde::Serialize;

/// What a health check tests. `tcp` and `http` run on the VM's host, and `command` in the guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", tag = "kind")]
pub enum CheckTarget {
    /// Passes if a TCP connection is accepted.
    Tcp {
        /// The guest's IP address and port, such as `10.0.0.2:80` or `[fd00::2]:80`. `:80` is a port at the VM's
        /// address in the cluster network.
        address: String,
    },
    /// Passes if a plain HTTP GET returns a status from 200 to 399.
    Http {
        /// The guest's IP address and port, as for `tcp`.
        address: String,
        /// The request path, starting with `/`.
        path: String,
        /// The `Host` header, if the check sets one.
        #[serde(skip_serializing_if = "Option::is_none")]
        host: Option<String>,
    },
    /// Passes if a command in the guest exits with status 0 within 5 s. Needs the guest agent.
    Command {
        /// The program and its arguments. It runs as root, without a shell.
        argv: Vec<String>,
    },
}

impl CheckTarget {
    /// Whether this is an HTTP check that sets its `Host` header.
    pub const fn has_host(&self) -> bool {
        matches!(self, Self::Http { host: Some(_), .. })
    }

    /// Gives an HTTP check without a `Host` header the one that `name_of` returns for its port.
    pub fn default_host(&mut self, name_of: impl FnOnce(u16) -> Option<String>) {
        if let Self::Http { address, host: host @ None, .. } = self {
            *host = address.strip_prefix(':').and_then(|port| name_of(port.parse().ok()?));
        }
    }

    /// The port of a check that has no IP address, and so applies to the VM's address in the cluster network.
    pub fn own_port(&self) -> Option<u16> {
        let (Self::Tcp { address } | Self::Http { address, .. }) = self else { return None };
        address.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)
    }

    /// This check for a VM whose address in the cluster network is `own`.
    #[must_use]
    pub fn at(&self, guest_ip: Ipv4Addr) -> Self {
        let mut check = self.clone();
        if let (Self::Tcp { address } | Self::Http { address, .. }, Some(port)) =
            (&mut check, self.own_port())
        {
            *address = format!("{guest_ip}:{port}");
        }
        check
    }
}
