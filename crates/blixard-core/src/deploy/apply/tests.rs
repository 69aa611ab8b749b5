//! Generations and specs.

mod builder;
mod evaluation;

use std::assert_matches;

use blixard_model::{GenerationNumber, NodeId, Revision};

use crate::apply::tests::{deploy_of, scene};
use crate::fixture::{Cluster, definition, deploy, facts, place, report, running, session, spec, vm};
use crate::model::command::{Command, Deploy, DeployedVm, Outcome, VmChange};
use crate::model::rejection::Rejection;
use crate::model::{Desired, GENERATIONS_KEPT, HealthStatus, Principal, VmReport};

fn numbers(cluster: &Cluster, name: &str) -> Vec<u64> {
    cluster.vm(name).generations.keys().map(|number| number.0).collect()
}

/// Deploys `web`, and returns its change and generation.
#[track_caller]
fn change(cluster: &mut Cluster, runner: &str, memory_mib: u64) -> (VmChange, u64) {
    match cluster.deploy("web", runner, spec(memory_mib)) {
        Outcome::Deployed { vms, revision } => {
            assert_eq!(revision, Revision(cluster.index));
            let [deployed] = vms.as_slice() else { panic!("{vms:?}") };
            (deployed.change, deployed.generation.0)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_new_closure_or_spec_adds_generation() {
    let mut cluster = Cluster::with_hosts(&[]);
    assert_eq!(change(&mut cluster, "a", 100), (VmChange::Added, 1));
    assert_eq!(change(&mut cluster, "a", 100), (VmChange::Unchanged, 1));
    assert_eq!(change(&mut cluster, "b", 100), (VmChange::Changed, 2));
    assert_eq!(change(&mut cluster, "b", 200), (VmChange::Changed, 3));
    assert_eq!(change(&mut cluster, "b", 200), (VmChange::Unchanged, 3));
    // Returning to an earlier definition also adds a generation.
    assert_eq!(change(&mut cluster, "a", 100), (VmChange::Changed, 4));
    assert_eq!(numbers(&cluster, "web"), [1, 2, 3, 4]);
    assert_eq!(cluster.vm("web").target, GenerationNumber(4));
}

#[test]
fn only_changed_vm_emits_event() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.deploy("web", "a", spec(100));
    let events = cluster.state.events.clone();
    cluster.deploy("web", "a", spec(100));
    assert_eq!(cluster.state.events, events);
    cluster.deploy("web", "b", spec(100));
    assert_ne!(cluster.state.events, events);
}

#[test]
fn outcomes_follow_command_order() {
    let mut cluster = scene();
    let outcome = cluster.ok(deploy(vec![
        definition("zeta", "a", spec(1)),
        definition("idle", "a", spec(100)),
        definition("alpha", "a", spec(1)),
        definition("placed", "b", spec(100)),
    ]));
    let Outcome::Deployed { vms, .. } = outcome else { panic!("{outcome:?}") };
    let deployed = |name, generation, change| DeployedVm {
        vm: vm(name),
        generation: GenerationNumber(generation),
        change,
    };
    assert_eq!(
        vms,
        [
            deployed("zeta", 1, VmChange::Added),
            deployed("idle", 1, VmChange::Unchanged),
            deployed("alpha", 1, VmChange::Added),
            deployed("placed", 2, VmChange::Changed),
        ]
    );
}

#[test]
fn newest_ten_generations_and_their_specs_are_kept() {
    let mut cluster = Cluster::with_hosts(&[]);
    for round in 1..=13 {
        cluster.deploy("web", "a", spec(100 + round));
    }
    assert_eq!(numbers(&cluster, "web"), (4..=13).collect::<Vec<_>>());
    assert_eq!(cluster.state.specs.len(), GENERATIONS_KEPT);
    let web = cluster.vm("web");
    for generation in web.generations.values() {
        let kept = &cluster.state.specs[&generation.spec];
        assert_eq!(cluster.state.specs.digest_of(kept), generation.spec);
    }
    assert_eq!(cluster.state.target_spec(web).unwrap().resources.memory_mib, 113);
}

#[test]
fn specs_are_deduplicated_and_dropped_when_unused() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.deploy("web", "a", spec(100));
    cluster.deploy("db", "a", spec(100));
    assert_eq!(cluster.state.specs.len(), 1);
    cluster.ok(crate::fixture::delete("web"));
    assert_eq!(cluster.state.specs.len(), 1);
    cluster.ok(crate::fixture::delete("db"));
    assert_eq!(cluster.state.specs.len(), 0);
}

#[test]
fn deployment_does_not_start_stopped_vm() {
    let mut cluster = scene();
    for runner in ["a", "b"] {
        cluster.deploy("halted", runner, spec(100));
        assert_eq!(cluster.vm("halted").desired, Desired::Stopped);
    }
    assert_eq!(cluster.vm("halted").target, GenerationNumber(2));
}

#[test]
fn deployment_keeps_placement_and_epoch() {
    let mut cluster = scene();
    cluster.ok(report(1, "placed", 1, running(1, HealthStatus::Healthy)));
    let before = cluster.vm("placed").run.clone();
    cluster.deploy("placed", "b", spec(50));
    assert_eq!(cluster.vm("placed").run, before);
}

#[test]
fn placed_vm_cannot_outgrow_its_host() {
    // Of 1000 MiB on host 1, `placed` and `going` have 100 each.
    let grown = |memory_mib| deploy(vec![definition("placed", "b", spec(memory_mib))]);
    let mut cluster = scene();
    assert_matches!(cluster.apply(grown(1001)), Err(Rejection::NoPlace { .. }));
    assert_eq!(cluster.vm("placed").target, GenerationNumber(1));
    cluster.ok(grown(900));
    assert!(cluster.vm("placed").should_keep_placement());
    assert_eq!(cluster.state.usage(NodeId(1)).memory_mib, 1000);
    // `big` is pending too, and takes capacity first.
    cluster.ok(session(2, 2, facts(2000 + 1001)));
    cluster.ok(grown(901));
    assert!(!cluster.vm("placed").should_keep_placement(), "it moves to a host with capacity");
    cluster.ok(report(1, "placed", 1, VmReport::Stopped));
    cluster.ok(grown(5000));
}

#[test]
fn growth_of_two_vms_is_counted_together() {
    let mut cluster = scene();
    cluster.ok(place("idle", 1, 1));
    let both = |a, b| deploy(vec![definition("placed", "b", spec(a)), definition("idle", "b", spec(b))]);
    cluster.ok(crate::fixture::register(2, &[crate::model::Role::Server]));
    assert_matches!(cluster.apply(both(500, 500)), Err(Rejection::NoPlace { .. }));
    cluster.ok(both(500, 400));
    // One VM may take what another releases, in either order.
    cluster.ok(both(800, 100));
    cluster.ok(both(100, 800));
}

#[test]
fn overcommitted_host_accepts_deployment_without_growth() {
    let mut cluster = scene();
    cluster.ok(session(1, 2, facts(50)));
    cluster.deploy("placed", "b", spec(100));
    cluster.deploy("placed", "c", spec(90));
    let grown: Command = deploy(vec![definition("placed", "d", spec(91))]);
    cluster.ok(grown);
    assert!(!cluster.vm("placed").should_keep_placement(), "it moves only when it grows");
}

#[test]
fn concurrent_deployment_is_not_overwritten() {
    let base_revision = |runner: &str, revision| {
        let deploy = deploy_of(vec![definition("web", runner, spec(100))]);
        Command::Deploy(Deploy { base_revision: Some(Revision(revision)), ..deploy })
    };
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.deploy("web", "a", spec(100));
    let seen = cluster.index;
    cluster.by = Some(Principal::User { node: NodeId(1), uid: 1000 });
    cluster.ok(base_revision("b", seen));
    let refused = cluster.apply(base_revision("c", seen)).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "VM default/web received generation 2 from uid 1000 on node 1 while this deployment was in \
         progress"
    );
    // An identical definition is accepted, and so is one based on the newer revision.
    assert_matches!(
        cluster.ok(base_revision("b", seen)),
        Outcome::Deployed { vms, .. } if vms[0].change == VmChange::Unchanged
    );
    cluster.ok(base_revision("c", cluster.index));
    // A VM that was deleted and deployed again restarts at generation 1.
    let seen = cluster.index;
    cluster.ok(crate::fixture::delete("web"));
    cluster.deploy("web", "d", spec(100));
    assert_matches!(cluster.apply(base_revision("e", seen)), Err(Rejection::DeployedMeanwhile { .. }));
}
