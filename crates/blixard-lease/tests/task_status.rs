//! `blixard-lease run` with shell scripts that stand for the hypervisor of a task.
#![cfg(test)]

use std::process::Command;

/// Runs a script as a runner whose guest does or does not report an exit status.
#[expect(clippy::disallowed_methods, reason = "the test runs the program")]
fn status_of(script: &str, reports: bool) -> Option<i32> {
    let package = tempfile::tempdir().unwrap();
    let path = |name: &str| package.path().join(name);
    std::fs::create_dir_all(path("share/blixard")).unwrap();
    std::os::unix::fs::symlink("/bin", path("bin")).unwrap();
    if reports {
        std::fs::write(path("share/blixard/reports-exit-status"), "").unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_blixard-lease"));
    command.args(["run", "kept", "/nonexistent/mark", "1"]).arg(path("bin/sh")).args(["-c", script]);
    command.env("BLIXARD_RUNTIME_DIR", package.path()).output().unwrap().status.code()
}

#[test]
fn reported_status_replaces_that_of_the_hypervisor() {
    assert_eq!(status_of("echo '[ 2.5] blixard: task exited with status 42.'", true), Some(42));
    assert_eq!(status_of("echo '[ 2.5] blixard: task exited with status 42.'; exit 241", true), Some(42));
    assert_eq!(status_of("echo '[ 2.5] blixard: task exited with status 0.'", true), Some(0));
}

#[test]
fn task_without_report_fails() {
    assert_eq!(status_of("true", true), Some(1));
    assert_eq!(status_of("exit 7", true), Some(7));
}

#[test]
fn hypervisor_is_killed_when_its_guest_reboots() {
    let script = "for boot in a b; do echo blixard: task started in boot $boot; done; read line";
    assert_eq!(status_of(script, true), Some(1));
}

#[test]
fn hypervisor_of_a_service_ends_when_its_guest_reboots() {
    let script =
        "for boot in a b; do echo \"[ 1.0] blixard: guest started in boot $boot\"; done; exec timeout 20 cat";
    assert_eq!(status_of(script, false), Some(0));
    assert_eq!(status_of("echo blixard: guest started in boot a; exit 3", false), Some(3));
}

#[test]
fn console_of_other_vms_is_not_read() {
    let script = "echo 'blixard: task exited with status 42.'; exit ${BLIXARD_READS_EXIT_STATUS-0}0";
    assert_eq!(status_of(script, false), Some(0));
    assert_eq!(status_of("exit ${BLIXARD_READS_EXIT_STATUS-0}0", true), Some(10));
}
