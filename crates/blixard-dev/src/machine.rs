//! Checks what the machine must provide.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use tokio::process::Command;

use crate::error::{Error, Result, print_status};
use crate::program;

/// The words that run a program in a cgroup that the user may manage.
pub(crate) const IN_SCOPE: [&str; 6] =
    ["systemd-run", "--user", "--scope", "--quiet", "--collect", "--property=Delegate=yes"];

/// Runs the program in the arguments as root of a user namespace with the user's subordinate IDs.
pub(crate) fn as_root() -> Command {
    let mut command = program::command("unshare");
    command.args(["--map-root-user", "--map-auto"]);
    command
}

pub(crate) async fn check_namespaces() -> Result {
    let mut plain = program::command("unshare");
    program::output(plain.args(["--map-root-user", "--mount", "true"])).await.map_err(Error::NoNamespaces)?;
    // The node's users need all IDs up to 65534.
    let mut with_ids = as_root();
    with_ids.args(["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "true"]);
    program::output(&mut with_ids).await.map(drop).map_err(Error::NoSubordinateIds)
}

pub(crate) async fn check() -> Result {
    check_namespaces().await?;
    if !Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        return Err(Error::NoCgroupV2);
    }
    File::options().read(true).write(true).open("/dev/net/tun").map_err(Error::NoTun)?;
    let mut scope = program::command("env");
    program::output(scope.args(IN_SCOPE).arg("true")).await.map(drop).map_err(Error::NoSession)
}

/// Whether the guests must be emulated. Prints why.
pub(crate) fn lacks_kvm() -> bool {
    let Err(cause) = File::options().read(true).write(true).open("/dev/kvm") else { return false };
    let reason = match cause.kind() {
        ErrorKind::NotFound => "this machine has no /dev/kvm".to_owned(),
        ErrorKind::PermissionDenied => {
            "you may not open /dev/kvm (join the group kvm, and log in again)".to_owned()
        }
        _ => format!("/dev/kvm does not open ({cause})"),
    };
    print_status(&format!("warning: {reason}, so QEMU emulates the guests, and each needs minutes to boot"));
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Machine;

    #[tokio::test]
    async fn missing_subordinate_ids_have_another_fix_than_missing_namespaces() {
        let machine = Machine::new();
        machine.program("unshare", "echo 'not permitted' >&2; exit 1");
        let report = check().await.unwrap_err().report();
        assert!(report.contains("user namespace: not permitted") && report.contains("sysctl"), "{report}");

        machine.program("unshare", r#"[ "$2" != --map-auto ]"#);
        let report = check().await.unwrap_err().report();
        assert!(report.contains("IDs: exit status: 1") && report.contains("--add-subuids"), "{report}");
    }
}
