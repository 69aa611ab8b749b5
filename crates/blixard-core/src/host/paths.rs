//! The directories and resources that a host provides to VMs.

use std::collections::BTreeMap;

use blixard_model::lease_watchdog::EPOCHS_DIR;
use blixard_model::unit::RunUnitName;
use blixard_model::{Definition, VmId, VolumeName};

use crate::model::Sharing;
use crate::ports::units::Credential;

/// A host's directories and resources for VMs. All paths are absolute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostLayout {
    /// Directory for VM data that persists across VM restarts.
    pub state_dir: String,
    /// Directory for VM data that does not persist across VM restarts. It is under `/run`, but outside the daemon's own
    /// runtime directory.
    pub runtime_dir: String,
    /// The default bridge for tap interfaces.
    pub bridge: Option<String>,
    /// The interface of each named LAN.
    pub lans: BTreeMap<String, String>,
    /// Path of `blixard-lease`. It executes each VM's program, provided that the VM may still start.
    pub lease_program: String,
    /// Directory of the epoch tombstones: files that record each VM's last ended placement, to prevent a late start. It
    /// survives a daemon restart, but not a reboot.
    pub epochs_dir: String,
    /// Paths of the shared volumes on this host.
    pub shared: BTreeMap<VolumeName, String>,
    /// Which host directories may be shared with guests.
    pub sharing: Sharing,
    /// Path of virtiofsd, the server for virtiofs shares. The field `sharing` records whether it is installed.
    pub virtiofsd: String,
    /// Directory of VM credentials, with one subdirectory per tenant.
    pub credentials_dir: String,
    /// Directory for the decrypted cluster secrets of running VMs. It is in memory, and only root can read it.
    pub secrets_dir: String,
}

impl Default for HostLayout {
    fn default() -> Self {
        let state_dir = "/var/lib/blixard".to_owned();
        let runtime_dir = "/run/blixard-vms".to_owned();
        let lease_program = "/usr/local/bin/blixard-lease".to_owned();
        Self {
            state_dir,
            runtime_dir,
            bridge: None,
            lans: BTreeMap::new(),
            lease_program,
            epochs_dir: EPOCHS_DIR.to_owned(),
            shared: BTreeMap::new(),
            sharing: Sharing::default(),
            virtiofsd: "/usr/libexec/virtiofsd".to_owned(),
            credentials_dir: "/etc/blixard/credentials".to_owned(),
            secrets_dir: "/run/blixard/secrets".to_owned(),
        }
    }
}

impl HostLayout {
    /// The parent of all VM state directories, with one subdirectory per tenant.
    pub fn vms_dir(&self) -> String {
        format!("{}/vms", self.state_dir)
    }

    /// The VM's state directory, which is the working directory of its hypervisor.
    pub fn vm_state_dir(&self, vm: &VmId) -> String {
        format!("{}/{}/{}", self.vms_dir(), vm.tenant(), vm.name())
    }

    /// Path of the file that records the VM's highest ended epoch, so that the host never starts that placement again.
    pub fn epoch_mark(&self, vm: &VmId) -> String {
        format!("{}/{}", self.epochs_dir, RunUnitName::of(vm))
    }

    /// Path of the file that records the reserved epoch of the VM that a grant has assigned last.
    pub fn activation_mark(&self, vm: &VmId) -> String {
        format!("{}.active", self.epoch_mark(vm).trim_end_matches(".service"))
    }

    /// Path of the file that records the latest switch of the VM's guest.
    pub fn switch_record(&self, vm: &VmId) -> String {
        format!("{}.switch", self.epoch_mark(vm).trim_end_matches(".service"))
    }

    /// It is outside the VM's own directories, because root writes to it.
    pub fn switch_drive(&self, vm: &VmId) -> String {
        format!("{}/switch/{}.{}", self.state_dir, vm.tenant(), vm.name())
    }

    /// The directory of the socket through which a VM's hypervisor reaches its RBD volumes.
    pub fn rbd_dir(&self, vm: &VmId) -> String {
        std::path::Path::new(&self.secrets_dir)
            .with_file_name("rbd")
            .join(vm.to_string())
            .display()
            .to_string()
    }

    /// The directory for a VM's sockets.
    pub fn vm_runtime_dir(&self, vm: &VmId) -> String {
        format!("{}/{}/{}", self.runtime_dir, vm.tenant(), vm.name())
    }

    /// The directory of a VM's decrypted cluster secrets.
    pub fn vm_secrets_dir(&self, vm: &VmId) -> String {
        format!("{}/{}.{}", self.secrets_dir, vm.tenant(), vm.name())
    }

    /// The file of one decrypted cluster secret. The suffix keeps a secret `key.cred` from being taken for an encrypted
    /// form of the secret `key`.
    pub fn vm_secret_file(&self, vm: &VmId, name: &str) -> String {
        format!("{}/{name}.value", self.vm_secrets_dir(vm))
    }

    /// The credentials of a VM. They come from its tenant's directory, and a spec cannot name those of another tenant.
    pub(crate) fn credentials(&self, vm: &VmId, spec: &Definition) -> Vec<Credential> {
        let file = |source: &String| format!("{}/{}/{source}", self.credentials_dir, vm.tenant());
        let credential =
            |(name, source): (&String, &String)| Credential { name: name.clone(), file: file(source) };
        let secret = |name: &str| Credential { name: name.to_owned(), file: self.vm_secret_file(vm, name) };
        spec.credentials.iter().map(credential).chain(spec.cluster_credentials().map(secret)).collect()
    }
}
