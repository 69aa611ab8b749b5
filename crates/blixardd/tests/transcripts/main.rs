//! Runs the transcripts in `cases/` with the real `blixard`, against real daemons or a node with fake VMs.
//!
//! Each test runs itself again in new mount, network and PID namespaces. It then has its own `/run`, `/etc` and loopback
//! interface, and every process that it starts ends with it.

#![cfg(test)]
#![allow(
    clippy::disallowed_methods,
    reason = "the tests start programs, and tasks that end with the process"
)]

mod dns;
mod fake_node;
mod system_bus;
mod transcript;

use std::path::Path;
use std::process::Command;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/transcripts");
const DAEMON: &str = env!("CARGO_BIN_EXE_blixardd");
/// The working directory of a test. `enter.sh` creates it.
const HOME: &str = "/run/test";

fn run(name: &str) {
    if std::env::current_dir().unwrap() == Path::new(HOME) {
        let text = std::fs::read_to_string(format!("{SOURCES}/cases/{name}.txt")).unwrap();
        tracing_subscriber::fmt().with_env_filter("warn,openraft=off").with_ansi(false).init();
        return tokio::runtime::Runtime::new().unwrap().block_on(transcript::run(&text));
    }
    let programs = Path::new(DAEMON).parent().unwrap();
    assert!(programs.join("blixard").exists(), "`blixard` is not built; run the tests with --workspace");
    let status = Command::new("unshare")
        .args(["--mount", "--net", "--pid", "--kill-child", "--mount-proc", "bash"])
        .args([Path::new(SOURCES).join("enter.sh").as_path(), programs, &std::env::current_exe().unwrap()])
        .args(["--ignored", "--nocapture", "--exact", name])
        .status();
    assert!(status.unwrap().success());
}

macro_rules! transcripts {
    ($($name:ident),* $(,)?) => {$(
        #[test]
        #[ignore = "needs root, dbus-daemon, nft, openssl, QEMU, rsync and wireguard-go"]
        fn $name() {
            run(stringify!($name));
        }
    )*};
}

transcripts![
    access,
    api_fields,
    backups,
    bad_arguments,
    capacity,
    changes,
    client,
    cluster,
    definitions,
    deploy_output,
    deployments,
    existing_backups,
    existing_data,
    files,
    gitops,
    group_names,
    groups,
    guests,
    ingress,
    join,
    large_group,
    last_copies,
    live_copies,
    locking,
    moves,
    network,
    node_names,
    nodes,
    notifications,
    placement,
    places,
    recovery,
    recovery_elsewhere,
    refusals,
    renames,
    rollouts,
    scaling_back,
    shares,
    single_daemon,
    snapshots,
    tasks,
    two_servers,
    vm_commands,
    volumes,
];
