//! Where a host keeps what belongs to vms, and what it has for them.

use std::collections::BTreeMap;

use blixard_types::lease_watchdog::EPOCHS_DIR;
use blixard_types::unit::RunUnitName;
use blixard_types::{Spec, VmId, VolumeName};

use crate::ports::units::Credential;
use crate::state_machine::state::Sharing;

/// Where a host keeps what belongs to vms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostLayout {
    /// What outlives a start, absolute.
    pub state_dir: String,
    /// What does not, absolute, below `/run`, and not below the daemon's own directory there.
    pub runtime_dir: String,
    /// The bridge that taps are put on whose interface names none.
    pub bridge: Option<String>,
    /// The program `blixard-lease`, absolute: it executes every vm's program, if that may still start.
    pub lease_program: String,
    /// Where the epochs are written that are over, absolute. It outlives the daemon, and no boot.
    pub epochs_dir: String,
    /// Where the shared volumes are that this host has.
    pub shared: BTreeMap<VolumeName, String>,
    /// What of its directories vms may share.
    pub sharing: Sharing,
    /// The program that serves a directory by virtiofs, absolute; if there is one, `sharing` says so.
    pub virtiofsd: String,
    /// Where secrets of vms are, absolute: a folder each tenant.
    pub credentials_dir: String,
}

impl Default for HostLayout {
    fn default() -> Self {
        let (state_dir, runtime_dir) = ("/var/lib/blixard".to_owned(), "/run/blixard-vms".to_owned());
        let lease_program = "/usr/local/bin/blixard-lease".to_owned();
        Self {
            state_dir,
            runtime_dir,
            bridge: None,
            lease_program,
            epochs_dir: EPOCHS_DIR.to_owned(),
            shared: BTreeMap::new(),
            sharing: Sharing::default(),
            virtiofsd: "/usr/libexec/virtiofsd".to_owned(),
            credentials_dir: "/etc/blixard/credentials".to_owned(),
        }
    }
}

impl HostLayout {
    /// The directory of the directories that vms' runners are started in: a folder each tenant.
    pub fn vms_dir(&self) -> String {
        format!("{}/vms", self.state_dir)
    }

    /// The directory a vm's runner is started in.
    pub fn vm_state_dir(&self, vm: &VmId) -> String {
        format!("{}/{}/{}", self.vms_dir(), vm.tenant(), vm.name())
    }

    /// The file with the newest epoch of a vm that is over.
    pub fn epoch_mark(&self, vm: &VmId) -> String {
        format!("{}/{}", self.epochs_dir, RunUnitName::of(vm))
    }

    /// The directory for a vm's sockets.
    pub fn vm_runtime_dir(&self, vm: &VmId) -> String {
        format!("{}/{}/{}", self.runtime_dir, vm.tenant(), vm.name())
    }

    /// The secrets of a vm. They are its tenant's: no spec names one of another.
    pub(crate) fn credentials(&self, vm: &VmId, spec: &Spec) -> Vec<Credential> {
        let file = |source: &String| format!("{}/{}/{source}", self.credentials_dir, vm.tenant());
        let credential =
            |(name, source): (&String, &String)| Credential { name: name.clone(), file: file(source) };
        spec.credentials.iter().map(credential).collect()
    }
}
