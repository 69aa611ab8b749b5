//! When a newer state machine version becomes active.

use blixard_model::NodeId;

use crate::cluster::state::version::{
    SUPPORTED_VERSIONS, StateMachineVersion, SupportedVersions, UnsupportedVersion,
};
use crate::fixture::{Cluster, begin_incarnation, register};
use crate::model::Role;
use crate::model::command::{Command, MembershipCommand, Outcome};

fn announce(node: u64, newest: u32) -> Command {
    Command::AnnounceVersion { node: NodeId(node), newest: StateMachineVersion(newest) }
}

/// A cluster at version 1, with servers 1 to 3 that have announced it, and host 4.
fn servers() -> Cluster {
    let mut cluster = Cluster::at_version(StateMachineVersion(1));
    for node in 1..=3 {
        cluster.ok(register(node, &[Role::Server, Role::Host]));
        cluster.ok(announce(node, 1));
    }
    cluster.ok(register(4, &[Role::Host]));
    cluster
}

#[test]
fn version_activates_once_all_servers_support_it() {
    let mut cluster = servers();
    for (node, newest, active) in [(1, 3, 1), (2, 2, 1), (3, 4, 2), (2, 3, 3), (2, 4, 3)] {
        cluster.ok(announce(node, newest));
        assert_eq!(cluster.state.machine_version.0, active, "node {node} supports {newest}");
    }
    assert_eq!(cluster.ok(announce(2, 4)), Outcome::Unchanged);
}

#[test]
fn active_version_never_decreases() {
    let mut cluster = servers();
    for node in 1..=3 {
        cluster.ok(announce(node, 2));
    }
    cluster.ok(announce(1, 1));
    // A new server has not announced a version yet.
    cluster.ok(register(5, &[Role::Server]));
    assert_eq!(cluster.state.machine_version.0, 2);
    cluster.ok(announce(1, 3));
    cluster.ok(announce(2, 3));
    cluster.ok(announce(3, 3));
    assert_eq!(cluster.state.machine_version.0, 2, "the new server may not support it");
    cluster.ok(announce(5, 3));
    assert_eq!(cluster.state.machine_version.0, 3);
}

#[test]
fn former_server_does_not_block_upgrade() {
    let behind = || {
        let mut cluster = servers();
        cluster.ok(announce(1, 2));
        cluster.ok(announce(2, 2));
        cluster
    };
    let leave = [
        Command::Membership(MembershipCommand::RemoveNode { node: NodeId(3) }),
        Command::Membership(MembershipCommand::ForgetNode { node: NodeId(3) }),
    ];
    let mut removed = behind();
    for (command, active) in leave.into_iter().zip([1, 2]) {
        removed.ok(command);
        assert_eq!(removed.state.machine_version.0, active, "it applies the log until it has gone");
    }
    let mut demoted = behind();
    demoted.ok(register(3, &[Role::Host]));
    assert_eq!(demoted.state.machine_version.0, 2);
    let mut alone = behind();
    alone.ok(begin_incarnation(2, Some(1)));
    assert_eq!(alone.state.machine_version.0, 2);
}

#[test]
fn unnumbered_log_upgrades_on_first_announcement() {
    let mut cluster = Cluster::at_version(StateMachineVersion::UNNUMBERED);
    cluster.ok(register(1, &[Role::Server]));
    assert_eq!(cluster.state.machine_version, StateMachineVersion::UNNUMBERED);
    assert!(
        !serde_json::to_string(&cluster.state).unwrap().contains("\"rules\""),
        "the stored form has no version key"
    );
    cluster.ok(announce(1, SUPPORTED_VERSIONS.newest.0));
    assert_eq!(cluster.state.machine_version, SUPPORTED_VERSIONS.newest);
}

#[test]
fn unsupported_versions_are_refused() {
    let known = SupportedVersions { oldest: StateMachineVersion(3), newest: StateMachineVersion(5) };
    for fine in [StateMachineVersion::UNNUMBERED, StateMachineVersion(3), StateMachineVersion(5)] {
        assert_eq!(known.check(fine), Ok(()));
    }
    let newest = known.newest;
    let oldest = known.oldest;
    assert_eq!(
        known.check(StateMachineVersion(6)),
        Err(UnsupportedVersion::Newer { active: StateMachineVersion(6), newest })
    );
    assert_eq!(
        known.check(StateMachineVersion(2)),
        Err(UnsupportedVersion::Forgotten { active: StateMachineVersion(2), oldest })
    );
    assert!(!known.contain(StateMachineVersion::UNNUMBERED), "unnumbered states have no guaranteed digest");
}
