//! Creates and removes the tap interfaces of VMs with `ip`. Addresses and routes are left to the host's configuration.
//!
//! ```text
//! list ─▶ reject foreign names ─▶ remove this VM's taps ─▶ for each tap: add as `blixard-new` ─▶ mark ─▶ rename ─▶ up
//! ```
//! A tap gets its final name only after it is marked, so that a crash never leaves a tap that looks foreign.

mod command;
pub(crate) mod link;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::taps::{NetworkError, Networks, Tap};
use blixard_types::VmId;
use tokio::sync::Mutex;

use command::Ip;
use link::Link;

/// Temporary name of a new tap interface, until its alias identifies its VM.
const UNMARKED: &str = "blixard-new";

/// Creates and removes the VMs' tap interfaces with the `ip` command. Clones share a lock, which serializes changes.
#[derive(Debug, Clone)]
pub struct IpNetworks {
    ip: Ip,
    network: Arc<Mutex<Network>>,
}

#[derive(Debug)]
struct Network {
    ip: Ip,
    /// Cache of the VMs that may have network interfaces. Avoids running `ip` on every start of a VM without any, the
    /// common case.
    owners: Option<BTreeSet<VmId>>,
}

impl Network {
    async fn list_links(&mut self) -> Result<Vec<Link>, NetworkError> {
        self.owners = None;
        let links = self.ip.links().await?;
        self.owners = Some(links.iter().filter_map(Link::vm).cloned().collect());
        Ok(links)
    }

    fn has_none(&self, vm: &VmId) -> bool {
        self.owners.as_ref().is_some_and(|owners| !owners.contains(vm))
    }
}

impl IpNetworks {
    /// Creates the manager of tap interfaces. `program` is the `ip` command: a path, or a name that is looked up in
    /// `PATH` on each use.
    #[must_use]
    pub fn new(program: impl Into<PathBuf>) -> Self {
        let ip = Ip::new(program.into());
        let network = Network { ip: ip.clone(), owners: None };
        Self { ip, network: Arc::new(Mutex::new(network)) }
    }
}

impl Networks for IpNetworks {
    fn prepare(&self, vm: VmId, taps: Vec<Tap>) -> BoxFuture<'_, Result<(), NetworkError>> {
        Box::pin(async move {
            let mut network = self.network.lock().await;
            if taps.is_empty() && network.has_none(&vm) {
                return Ok(());
            }
            let links = network.list_links().await?;
            check(&links, &vm, &taps)?;
            if let Some(owners) = network.owners.as_mut().filter(|_| !taps.is_empty()) {
                owners.insert(vm.clone());
            }
            for link in links.iter().filter(|link| link.vm() == Some(&vm) || link.name == UNMARKED) {
                network.ip.delete(&link.name).await?;
            }
            for tap in &taps {
                network.ip.make(&vm, tap).await?;
            }
            Ok(())
        })
    }

    fn remove(&self, vm: VmId) -> BoxFuture<'_, Result<(), NetworkError>> {
        Box::pin(async move {
            // List the host's interfaces instead of trusting the cached list of VMs that have some: another process may
            // have started this VM and created interfaces.
            let mut network = self.network.lock().await;
            for link in network.list_links().await?.iter().filter(|link| link.vm() == Some(&vm)) {
                network.ip.delete(&link.name).await?;
            }
            Ok(())
        })
    }

    fn removal(&self, tap: &Tap) -> Vec<String> {
        self.ip.removal(tap)
    }

    fn vms(&self) -> BoxFuture<'_, Result<BTreeSet<VmId>, NetworkError>> {
        Box::pin(async move {
            let links = self.network.lock().await.list_links().await?;
            Ok(links.iter().filter_map(Link::vm).cloned().collect())
        })
    }
}

/// Checks that the VM's tap interfaces can be created without touching interfaces that belong to something else.
fn check(links: &[Link], vm: &VmId, taps: &[Tap]) -> Result<(), NetworkError> {
    let find = |name: &str| links.iter().find(|link| link.name == name);
    for tap in taps {
        let id = tap.id.clone();
        match find(&id).map(Link::vm) {
            Some(None) => return Err(NetworkError::Foreign { id }),
            Some(Some(owner)) if owner != vm => return Err(NetworkError::Taken { id, vm: owner.clone() }),
            Some(Some(_)) | None => {}
        }
        if let Some(bridge) = &tap.bridge
            && !find(bridge).is_some_and(Link::is_bridge)
        {
            return Err(NetworkError::NoBridge { bridge: bridge.clone() });
        }
        if let Some((macvtap, _)) = &tap.macvtap
            && find(&macvtap.link).is_none_or(|link| link.vm().is_some())
        {
            return Err(NetworkError::NoLink { id, link: macvtap.link.clone() });
        }
    }
    Ok(())
}
