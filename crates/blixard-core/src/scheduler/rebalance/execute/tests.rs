//! Rebalancing, round by round.

use blixard_model::definition::VolumeKind;
use blixard_model::{Definition, NodeId};

use super::*;
use crate::fixture::{Cluster, desired, place, report, running, set_eligibility, spec, vm, volume};
use crate::model::command::{Command, PlacementCommand};
use crate::model::rejection::Rejection;
use crate::model::{Desired, Eligibility, HealthStatus, MOVES_MAX, VmReport};
use crate::scheduler;
use crate::time::UnixMillis;

/// Four VMs fill host 1. Host 2 is empty.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 400), (2, 400)]);
    for name in ["a", "b", "c", "d"] {
        cluster.deploy(name, name, spec(100));
        cluster.start_on(name, 1, 1);
    }
    cluster
}

fn begin(cluster: &mut Cluster, names: &[&str], max_parallel: u32) {
    let moves = names.iter().map(|name| (vm(name), Epoch(1))).collect();
    cluster.ok(Command::Placement(PlacementCommand::Rebalance { moves, max_parallel }));
}

fn end() -> Command {
    Command::Placement(PlacementCommand::EndRebalance)
}

fn moved(name: &str, epoch: u64) -> Command {
    Command::MoveVm { vm: vm(name), epoch: Epoch(epoch) }
}

fn due(names: &[&str]) -> RebalanceStep {
    RebalanceStep::Moves(names.iter().map(|name| (vm(name), Epoch(1))).collect())
}

/// The next step once all requested standby copies exist.
fn copied(cluster: &Cluster) -> RebalanceStep {
    let mut cluster = cluster.clone();
    loop {
        match next(&cluster.state) {
            RebalanceStep::Copies(copies) => {
                for copy in &copies {
                    cluster.copy(copy, None);
                }
            }
            next => return next,
        }
    }
}

/// Stops the VM, places it on host 2 and starts it there.
fn starts_elsewhere(cluster: &mut Cluster, name: &str) {
    cluster.ok(report(1, name, 1, VmReport::Stopped));
    let placed = scheduler::plan(&cluster.state, UnixMillis(0)).placements;
    assert_eq!(placed, [scheduler::PlacementDecision { vm: vm(name), node: NodeId(2), epoch: Epoch(2) }]);
    cluster.ok(place(name, 2, 2));
    cluster.ok(report(2, name, 2, running(1, HealthStatus::Pending)));
}

#[test]
fn vm_placed_again_since_planning_is_skipped() {
    let mut cluster = cluster();
    begin(&mut cluster, &["a", "b"], 1);
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    cluster.start_on("a", 1, 2);
    assert_eq!(copied(&cluster), due(&["b"]));
}

#[test]
fn vm_that_is_not_running_is_skipped() {
    let mut cluster = Cluster::with_hosts(&[(1, 400), (2, 400)]);
    for name in ["a", "b"] {
        cluster.deploy(name, name, spec(100));
        cluster.ok(place(name, 1, 1));
    }
    cluster.ok(report(1, "b", 1, running(1, HealthStatus::Healthy)));
    begin(&mut cluster, &["a", "b"], 2);
    assert_eq!(copied(&cluster), due(&["b"]));
}

#[test]
fn next_move_waits_for_previous_to_be_healthy() {
    let mut cluster = cluster();
    begin(&mut cluster, &["a", "b", "c"], 1);
    assert_eq!(copied(&cluster), due(&["a"]));
    cluster.ok(moved("a", 1));
    assert_eq!(copied(&cluster), RebalanceStep::Wait);
    starts_elsewhere(&mut cluster, "a");
    assert_eq!(copied(&cluster), RebalanceStep::Wait, "it is not healthy yet");
    cluster.ok(report(2, "a", 2, running(1, HealthStatus::Healthy)));
    assert_eq!(copied(&cluster), due(&["b"]));
    cluster.ok(moved("b", 1));
    starts_elsewhere(&mut cluster, "b");
    cluster.ok(report(2, "b", 2, running(1, HealthStatus::Healthy)));
    cluster.ok(moved("c", 1));
    assert_eq!(cluster.state.rebalancing, None, "the last move was made");
    assert_eq!(copied(&cluster), RebalanceStep::Wait);
}

#[test]
fn parallel_moves_respect_limit() {
    let mut cluster = cluster();
    begin(&mut cluster, &["a", "b", "c"], 2);
    assert_eq!(copied(&cluster), due(&["a", "b"]));
    cluster.ok(moved("a", 1));
    assert_eq!(copied(&cluster), due(&["b"]));
    cluster.ok(moved("b", 1));
    assert_eq!(copied(&cluster), RebalanceStep::Wait);
}

#[test]
fn rebalance_ends_when_all_moves_are_obsolete() {
    let mut cluster = cluster();
    begin(&mut cluster, &["a", "b"], 4);
    cluster.ok(desired("a", Desired::Stopped));
    cluster.ok(report(1, "b", 1, VmReport::Stopped));
    cluster.ok(place("b", 2, 2));
    assert_eq!(copied(&cluster), RebalanceStep::End);
    assert_eq!(
        cluster.apply(moved("b", 1)).unwrap_err().to_string(),
        "VM default/b is not at epoch 1 on node 2"
    );
    cluster.ok(end());
    assert_eq!(cluster.state.rebalancing, None);
}

#[test]
fn move_without_destination_is_skipped() {
    let mut cluster = cluster();
    begin(&mut cluster, &["a"], 1);
    cluster.ok(set_eligibility(2, Eligibility::Cordoned));
    assert_eq!(copied(&cluster), RebalanceStep::End, "it would only be restarted");
}

#[test]
fn move_after_drain_or_rebalance_is_rejected() {
    let mut cluster = cluster();
    let not_leaving = Rejection::NotLeaving { vm: vm("a"), node: NodeId(1) };
    assert_eq!(cluster.apply(moved("a", 1)), Err(not_leaving.clone()));
    begin(&mut cluster, &["a", "b"], 2);
    cluster.ok(end());
    assert_eq!(cluster.apply(moved("a", 1)), Err(not_leaving.clone()));

    cluster.ok(set_eligibility(1, Eligibility::Draining { max_parallel: 1, deadline: None }));
    cluster.ok(set_eligibility(1, Eligibility::Open));
    assert_eq!(cluster.apply(moved("a", 1)), Err(not_leaving));
    assert!(cluster.vm("a").should_keep_placement());
}

#[test]
fn rebalance_must_name_existing_placements() {
    let mut cluster = cluster();
    let refused = |cluster: &mut Cluster, moves: Vec<(VmId, Epoch)>| {
        let command = Command::Placement(PlacementCommand::Rebalance { moves, max_parallel: 1 });
        let refused = cluster.apply(command).unwrap_err();
        assert_eq!(cluster.state.rebalancing, None);
        refused.to_string()
    };
    assert_eq!(refused(&mut cluster, vec![(vm("ghost"), Epoch(1))]), "VM default/ghost does not exist");
    assert_eq!(
        refused(&mut cluster, vec![(vm("a"), Epoch(1)), (vm("b"), Epoch(2))]),
        "VM default/b is not at epoch 2 on node 1"
    );
    let many = vec![(vm("a"), Epoch(1)); MOVES_MAX + 1];
    assert_eq!(refused(&mut cluster, many), "too many moves for one rebalance: 257");
}

#[test]
fn moved_vm_avoids_its_previous_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 300)]);
    cluster.deploy_running("a", 1, spec(100));
    begin(&mut cluster, &["a"], 1);
    cluster.ok(moved("a", 1));
    starts_elsewhere(&mut cluster, "a");
}

#[test]
fn stuck_vm_does_not_block_rebalance() {
    let mut cluster = cluster();

    // A VM that a drain moved and that is not up yet does not count.
    cluster.ok(set_eligibility(1, Eligibility::Draining { max_parallel: 1, deadline: None }));
    cluster.ok(moved("d", 1));
    cluster.ok(set_eligibility(1, Eligibility::Open));
    begin(&mut cluster, &["a", "b"], 1);
    assert_eq!(copied(&cluster), due(&["a"]));
    // Nor does a VM that waits for the host of its volume.
    cluster.ok(moved("a", 1));
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    let volumes = vec![volume("data", 1, VolumeKind::Local)];
    cluster.deploy("a", "a", Definition { disks: volumes, ..spec(100) });
    cluster.ok(place("a", 2, 2));
    cluster.ok(report(2, "a", 2, running(2, HealthStatus::Pending)));
    assert_eq!(copied(&cluster), RebalanceStep::Wait);
    cluster.ok(report(2, "a", 2, VmReport::Stopped));
    assert_eq!(copied(&cluster), due(&["b"]));
}

#[test]
fn move_waits_for_prefetch_and_skips_failed_one() {
    let mut cluster = cluster();
    begin(&mut cluster, &["a", "b"], 1);
    let RebalanceStep::Copies(copies) = next(&cluster.state) else { panic!("{:?}", next(&cluster.state)) };
    let asked: Vec<_> = copies.iter().map(|copy| (copy.vm.clone(), copy.node)).collect();
    assert_eq!(asked, [(vm("a"), Some(NodeId(2)))], "one at a time");
    cluster.ok(crate::fixture::standby("a", 1, Some(2)));
    assert_eq!(next(&cluster.state), RebalanceStep::Wait);
    cluster.copy(&copies[0], Some("its disk is full"));
    let RebalanceStep::Copies(copies) = next(&cluster.state) else { panic!("{:?}", next(&cluster.state)) };
    assert_eq!(copies[0].vm, vm("b"));
    cluster.copy(&copies[0], Some("its disk is full"));
    assert_eq!(next(&cluster.state), RebalanceStep::End);
    cluster.copy(&copies[0], None);
    assert_eq!(next(&cluster.state), due(&["b"]));
}

#[test]
fn rebalance_picks_emptiest_host_over_standby() {
    let mut cluster = Cluster::with_hosts(&[(1, 400), (2, 400), (3, 400)]);
    for (name, host) in [("a", 1), ("b", 1), ("c", 2)] {
        cluster.deploy(name, name, spec(100));
        cluster.start_on(name, host, 1);
    }
    let copy = |node| StandbyChange { vm: vm("a"), epoch: Epoch(1), node: Some(NodeId(node)) };
    cluster.copy(&copy(2), None);
    begin(&mut cluster, &["a"], 1);
    assert_eq!(next(&cluster.state), RebalanceStep::Copies(vec![copy(3)]));
    cluster.copy(&copy(3), None);
    cluster.ok(moved("a", 1));
    cluster.ok(report(1, "a", 1, VmReport::Stopped));
    let placements = scheduler::plan(&cluster.state, UnixMillis(0)).placements;
    assert_eq!(placements.iter().map(|placement| placement.node).collect::<Vec<_>>(), [NodeId(3)]);
}
