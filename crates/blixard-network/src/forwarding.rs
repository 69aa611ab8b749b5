//! Turns the kernel's forwarding on for the guests, and for nothing else unless the host's owner wants that.
//!
//! Forwarding stays on until a reboot, because other software may have come to rely on it. So does the unit that limits it.

use std::path::Path;

use blixard_core::network::forwarding::{self, Family};
use blixard_core::network::plan::{LINK_PREFIX, TUNNEL_LINK};
use blixard_core::ports::host_network::{HostNetworkError, NetworkService, NetworkServices, ServiceKind};
use blixard_model::chain;

use crate::host::write_file;
use crate::interfaces;

const IPV6_SETTINGS: &str = "/proc/sys/net/ipv6/conf";

pub(crate) struct KernelForwarding<'a> {
    pub(crate) services: &'a dyn NetworkServices,
    /// The setting `network.forward_all`.
    pub(crate) forward_all: Option<bool>,
}

const fn unit(family: Family) -> &'static str {
    match family {
        Family::Ipv4 => "blixard-forwarding-ipv4.service",
        Family::Ipv6 => "blixard-forwarding-ipv6.service",
    }
}

/// Exists from when Blixard has turned forwarding on until the next boot, so that it is not taken for the owner's.
const fn marker(family: Family) -> &'static str {
    match family {
        Family::Ipv4 => "/run/blixard/forwarding-ipv4",
        Family::Ipv6 => "/run/blixard/forwarding-ipv6",
    }
}

fn is_set(path: &str) -> bool {
    std::fs::read(path).is_ok_and(|value| value.starts_with(b"1"))
}

fn is_on(family: Family) -> bool {
    match family {
        Family::Ipv4 => is_set("/proc/sys/net/ipv4/ip_forward"),
        Family::Ipv6 => is_set(&format!("{IPV6_SETTINGS}/all/forwarding")),
    }
}

impl KernelForwarding<'_> {
    /// Applies the setting to forwarding that is on already.
    pub(crate) async fn follow_setting(&self) -> Result<(), HostNetworkError> {
        for family in [Family::Ipv4, Family::Ipv6] {
            let is_forbidden = self.forward_all == Some(false) && family == Family::Ipv4;
            if self.forward_all == Some(true) {
                self.services.remove(unit(family)).await.map_err(|error| HostNetworkError(chain(&error)))?;
            } else if is_on(family) && (is_forbidden || Path::new(marker(family)).exists()) {
                self.limit(family).await?;
            }
        }
        Ok(())
    }

    async fn limit(&self, family: Family) -> Result<(), HostNetworkError> {
        let service = NetworkService::of_table(unit(family), &forwarding::table(family));
        let failed =
            |error| HostNetworkError(format!("cannot limit forwarding to guests: {}", chain(&error)));
        self.services.ensure(service).await.map_err(failed)
    }

    pub(crate) async fn turn_on(&self, family: Family) -> Result<(), HostNetworkError> {
        if is_on(family) {
            return Ok(());
        }
        write_file(Path::new(marker(family)), b"", 0o644)?;
        if self.forward_all != Some(true) {
            self.limit(family).await?;
        }
        if family == Family::Ipv4 {
            return set_kernel_parameter(self.services, "net.ipv4.ip_forward=1").await;
        }
        // With the value 1, forwarding would remove the default routes that routers have advertised.
        let links = std::fs::read_dir(IPV6_SETTINGS).into_iter().flatten().flatten();
        let keys = links.map(|link| format!("{}/accept_ra", link.file_name().display()));
        let accepts_routers = |key: &String| is_set(&format!("{IPV6_SETTINGS}/{key}"));
        for key in keys.filter(|key| !key.starts_with(LINK_PREFIX) && accepts_routers(key)) {
            set_kernel_parameter(self.services, &format!("net/ipv6/conf/{key}=2")).await?;
        }
        set_kernel_parameter(self.services, "net.ipv6.conf.all.forwarding=1").await
    }

    /// A new link inherits the default, which another program may have turned off.
    pub(crate) async fn turn_on_for_links(&self) -> Result<(), HostNetworkError> {
        if interfaces::forwards("default") {
            return Ok(());
        }
        for link in interfaces::read()?.into_keys() {
            if (link.starts_with(LINK_PREFIX) || link == TUNNEL_LINK) && !interfaces::forwards(&link) {
                set_kernel_parameter(self.services, &format!("net/ipv4/conf/{link}/forwarding=1")).await?;
            }
        }
        Ok(())
    }
}

/// The daemon's sandbox makes `/proc/sys` read-only, so a unit does this.
pub(crate) async fn set_kernel_parameter(
    services: &dyn NetworkServices,
    assignment: &str,
) -> Result<(), HostNetworkError> {
    let service = NetworkService {
        name: "blixard-sysctl.service",
        description: format!("Set {assignment} for the Blixard cluster network"),
        argv: ["sysctl", "-q", "-w", assignment].map(str::to_owned).into(),
        kind: ServiceKind::Settings,
    };
    let failed = |error| HostNetworkError(format!("cannot set {assignment}: {}", chain(&error)));
    services.ensure(service).await.map_err(failed)
}
