//! Runs the built program. This file also makes `cargo test --workspace` build it for the daemon's transcripts.

#[test]
#[allow(clippy::disallowed_methods, reason = "the test starts the program")]
fn missing_daemon_is_reported_on_standard_error_with_status_3() {
    let dir = tempfile::tempdir().unwrap();
    let mut blixard = std::process::Command::new(env!("CARGO_BIN_EXE_blixard"));
    blixard.args(["vm", "list", "--socket"]).arg(dir.path().join("missing.sock"));
    let output = blixard.output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(3), 0), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("missing.sock"), "{output:?}");
}
