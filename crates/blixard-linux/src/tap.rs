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

use async_trait::async_trait;
use blixard_core::ports::taps::{NetworkError, Networks, Tap};
use blixard_model::VmId;
use tokio::sync::Mutex;

use command::Ip;
use link::HostInterface;

/// Temporary name of a new tap interface, until its alias identifies its VM.
const UNMARKED: &str = "blixard-new";

/// Creates and removes the VMs' tap interfaces with the `ip` command. Clones share a lock, which serializes changes.
#[derive(Debug, Clone)]
pub struct IpNetworks {
    ip: Ip,
    owners: Arc<Mutex<Owners>>,
}

/// Cache of the VMs that may have network interfaces. Avoids running `ip` on every start of a VM without any, the common
/// case.
type Owners = Option<BTreeSet<VmId>>;

impl IpNetworks {
    /// Creates the manager of tap interfaces. `program` is the `ip` command: a path, or a name that is looked up in
    /// `PATH` on each use.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self { ip: Ip::new(program.into()), owners: Arc::default() }
    }

    async fn list_links(&self, owners: &mut Owners) -> Result<Vec<HostInterface>, NetworkError> {
        *owners = None;
        let links = self.ip.links().await?;
        *owners = Some(links.iter().filter_map(HostInterface::vm).cloned().collect());
        Ok(links)
    }
}

#[async_trait]
impl Networks for IpNetworks {
    async fn prepare(&self, vm: VmId, taps: Vec<Tap>) -> Result<(), NetworkError> {
        let mut owners = self.owners.lock().await;
        if taps.is_empty() && owners.as_ref().is_some_and(|owners| !owners.contains(&vm)) {
            return Ok(());
        }
        let links = self.list_links(&mut owners).await?;
        check(&links, &vm, &taps)?;
        if !taps.is_empty()
            && let Some(owners) = owners.as_mut()
        {
            owners.insert(vm.clone());
        }
        for link in links.iter().filter(|link| link.vm() == Some(&vm) || link.name == UNMARKED) {
            self.ip.delete(&link.name).await?;
        }
        for tap in &taps {
            self.ip.make(&vm, tap).await?;
        }
        Ok(())
    }

    async fn remove(&self, vm: VmId) -> Result<(), NetworkError> {
        // List the host's interfaces instead of trusting the cached list of VMs that have some: another process may
        // have started this VM and created interfaces.
        let mut owners = self.owners.lock().await;
        for link in self.list_links(&mut owners).await?.iter().filter(|link| link.vm() == Some(&vm)) {
            self.ip.delete(&link.name).await?;
        }
        Ok(())
    }

    fn removal(&self, tap: &Tap) -> Vec<String> {
        self.ip.removal(tap)
    }

    async fn has_link(&self, name: String) -> Result<bool, NetworkError> {
        Ok(self.ip.links().await?.iter().any(|link| link.name == name && link.vm().is_none()))
    }

    async fn vms(&self) -> Result<BTreeSet<VmId>, NetworkError> {
        let links = self.list_links(&mut *self.owners.lock().await).await?;
        Ok(links.iter().filter_map(HostInterface::vm).cloned().collect())
    }
}

/// Checks that the VM's tap interfaces can be created without touching interfaces that belong to something else.
fn check(links: &[HostInterface], vm: &VmId, taps: &[Tap]) -> Result<(), NetworkError> {
    let find = |name: &str| links.iter().find(|link| link.name == name);
    for tap in taps {
        let id = tap.id.clone();
        match find(&id).map(HostInterface::vm) {
            Some(None) => return Err(NetworkError::Foreign { id }),
            Some(Some(owner)) if owner != vm => return Err(NetworkError::Taken { id, vm: owner.clone() }),
            Some(Some(_)) | None => {}
        }
        if let Some(bridge) = &tap.bridge
            && !find(bridge).is_some_and(HostInterface::is_bridge)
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
