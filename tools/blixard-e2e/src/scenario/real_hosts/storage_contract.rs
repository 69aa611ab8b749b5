//! One contract for every kind of storage, on each file system. `checks/fixtures/storage-contract` has the steps.

use crate::scenario::Context;
use crate::steps;

const STEPS: &str = "checks/fixtures/storage-contract";
const FILE_SYSTEMS: [&str; 3] = ["btrfs", "ext4", "xfs"];
const PATHS: &str = r#"
[host]
image_directories = ["/tank/images"]
[host.shared_directories]
"/tank/share".writable = true
"/tank/inner".writable = true
"/srv/large/share".writable = true
"#;

/// Each host is a cluster of its own.
pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(FILE_SYSTEMS.len())?.hosts();
    for (host, file_system) in hosts.iter().zip(FILE_SYSTEMS) {
        steps::run(host, STEPS, &format!("disks {file_system}"))?;
        host.install_blixard_with(&binaries, &format!("[node]\nname = \"n1\"{PATHS}"))?;
        steps::run(host, STEPS, &format!("contract {file_system}"))?;
    }
    Ok(())
}
