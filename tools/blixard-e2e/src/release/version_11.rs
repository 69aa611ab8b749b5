//! The features that release 0.3.0 added: state shares, an image at an absolute path, a LAN, IPv6 and a switched guest.

use crate::host::Host;
use crate::{Workspace, checkouts, runners, steps};

/// The VMs that must keep running.
pub(crate) const VMS: [&str; 3] = ["files", "hub", "app"];

/// The settings of the VMs' host.
pub(crate) const SETTINGS: &str = r#"
[host]
image_directories = ["/tank/images"]
shared_directories."/tank/media".writable = true
[network]
lans.home = "home"
"#;

/// The VMs also need the repository `local` in `/srv/backups`, and its secret `restic`.
pub(crate) const POLICY: &str = r#"
  tenants.default.allow.directories = [ "/tank/media" ];
  tenants.default.allow.imageDirectories = [ "/tank/images" ];
  tenants.default.allow.lans = [ "home" ];
  backupRepositories.default.release-4 = { url = "/srv/release-4"; secret = "restic"; };"#;

const STEPS: &str = "tools/blixard-e2e/src/release/version_11";

/// Creates the directories and the interface of [`SETTINGS`], before the daemon starts.
pub(crate) fn prepare_host(host: &Host) -> anyhow::Result<()> {
    steps::run(host, STEPS, "prepare_host")
}

/// Uses each feature with the release. `host` is the node `n1`, and the only one that accepts VMs.
pub(crate) fn set_up(host: &Host) -> anyhow::Result<()> {
    host.write("/root/runner.nix", runners::FUNCTION, 0o644)?;
    checkouts::copy_tree(host, &Workspace::here()?.fixtures().join("switch-faults"), "/root/switching")?;
    steps::run(host, STEPS, "set_up")
}

/// Deploys the same VMs again, and checks that none has changed or restarted.
pub(crate) fn redeploy(host: &Host) -> anyhow::Result<()> {
    steps::run(host, STEPS, "redeploy")
}

/// Switches the guest again, and restores the release's snapshot and backups.
pub(crate) fn use_after_upgrade(host: &Host) -> anyhow::Result<()> {
    let stored = Workspace::here()?.root().join("crates/blixardd/testdata/release-4/repository");
    checkouts::copy_tree(host, &stored, "/srv/release-4")?;
    steps::run(host, STEPS, "use_after_upgrade")
}
