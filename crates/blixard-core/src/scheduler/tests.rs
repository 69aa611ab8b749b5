//! Ineligibility reasons, ordering and backoff, and that `apply` accepts every plan.

mod network;
mod planner;
mod scores;
mod standby;

use std::fmt::Write as _;

use blixard_model::definition::KvmUse;
use blixard_model::{Definition, GenerationNumber};
use proptest::prelude::*;

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::{
    Cluster, daemon, definition, delete, deploy, desired, facts, failed, place, register, report, report_of,
    running, session, spec,
};
use crate::model::command::Command;
use crate::model::{Desired, HealthStatus, NodeFacts, Role, VmReport};

/// The plan as text: placements in order, then the pending VMs with their reasons.
fn shown(state: &ClusterState, now: u64) -> String {
    let plan = plan(state, UnixMillis(now));
    let mut out = String::new();
    for PlacementDecision { vm, node, epoch } in &plan.placements {
        let _ = writeln!(out, "{vm} -> {node} at {epoch}");
    }
    for (vm, waiting) in &plan.waiting {
        let _ = writeln!(out, "{vm}: {waiting}");
    }
    if let Some(at) = plan.again_at {
        let _ = writeln!(out, "again at {}", at.0);
    }
    out
}

#[test]
fn new_guest_starts_on_the_node_that_declares_it() {
    for (host, expected) in [("N1", 1), ("elsewhere", 2)] {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 9000)]);
        let mut guest = spec(100);
        guest.runner.declared_in = Some(host.to_owned());
        cluster.deploy("dns", "a", guest);
        assert_eq!(plan(&cluster.state, UnixMillis(0)).placements[0].node.0, expected);
    }
}

#[test]
fn each_ineligible_host_has_reason() {
    let mut cluster = Cluster::with_hosts(&[(1, 100)]);
    cluster.ok(register(2, &[Role::Server]));
    cluster.ok(session(2, 1, facts(9000)));
    cluster.ok(register(3, &[Role::Host]));
    cluster.add_host(4, NodeFacts { system: "aarch64-linux".to_owned(), ..facts(9000) });
    cluster.add_host(5, NodeFacts { kvm: false, ..facts(9000) });
    cluster.arm();
    let mut wanted = Definition { kvm: KvmUse::Required, ..spec(200) };
    cluster.deploy("web", "a", wanted.clone());
    wanted.resources.memory_mib = 50;
    wanted.resources.vcpus = 65;
    cluster.deploy("wide", "a", wanted);
    insta::assert_snapshot!(shown(&cluster.state, 0), @"
    default/web: no eligible node: n1: the VM needs 200 MiB of memory, but the host has 100 free; n2: the node does not run VMs; n3: the host has not reported to the cluster yet; n4: the host is aarch64-linux, but the VM is built for x86_64-linux; n5: the host has no usable KVM, which the VM requires
    default/wide: no eligible node: n1: the VM needs 65 vCPUs, but the host has 64 free; n2: the node does not run VMs; n3: the host has not reported to the cluster yet; n4: the host is aarch64-linux, but the VM is built for x86_64-linux; n5: the host has no usable KVM, which the VM requires
    ");
}

#[test]
fn vm_can_return_to_a_host_that_is_not_upgraded_yet() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.add_host(1, NodeFacts { machine_version: StateMachineVersion::V11, ..facts(1000) });
    cluster.deploy("plain", "a", spec(1));
    assert_eq!(shown(&cluster.state, 0), "default/plain -> 1 at 1\n");
}

#[test]
fn unfenced_host_reason_includes_hint() {
    let mut cluster = Cluster::with_hosts(&[(1, 100)]);
    cluster.add_host(2, facts(9000));
    cluster.deploy("web", "a", spec(200));
    insta::assert_snapshot!(shown(&cluster.state, 0), @"default/web: no eligible node: n1: the VM needs 200 MiB of memory, but the host has 100 free; n2: the host cannot accept VMs until n1 holds a lease (if this takes minutes, run `blixard vm restart` for each VM there)");
    cluster.arm();
    insta::assert_snapshot!(shown(&cluster.state, 0), @"default/web -> 2 at 1");
}

#[test]
fn empty_cluster_has_own_reason() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.deploy("web", "a", spec(1));
    insta::assert_snapshot!(shown(&cluster.state, 0), @"default/web: no eligible node: the cluster has no nodes");
}

#[test]
fn preferred_kvm_is_not_required() {
    for (kvm, placed) in [(KvmUse::Required, 0), (KvmUse::Preferred, 1), (KvmUse::Unused, 1)] {
        let mut cluster = Cluster::with_hosts(&[]);
        cluster.add_host(1, NodeFacts { kvm: false, ..facts(1000) });
        cluster.deploy("web", "a", Definition { kvm, ..spec(1) });
        assert_eq!(plan(&cluster.state, UnixMillis(0)).placements.len(), placed, "{kvm:?}");
    }
}

#[test]
fn order_is_priority_then_name_onto_emptiest_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1500), (3, 1000)]);
    for (name, memory_mib, priority) in
        [("a", 600, 0), ("b", 600, 0), ("c", 600, -1), ("d", 600, 5), ("b/a", 400, 5)]
    {
        let mut wanted = spec(memory_mib);
        wanted.placement.priority = priority;
        cluster.deploy(name, "a", wanted);
    }
    insta::assert_snapshot!(shown(&cluster.state, 0), @"
    b/a -> 2 at 1
    default/d -> 2 at 1
    default/a -> 1 at 1
    default/b -> 3 at 1
    default/c: no eligible node: n1: the VM needs 600 MiB of memory, but the host has 400 free; n2: the VM needs 600 MiB of memory, but the host has 500 free; n3: the VM needs 600 MiB of memory, but the host has 400 free
    ");
}

#[test]
fn placed_stopped_and_deleted_vms_are_not_planned() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    for name in ["runs", "halted", "going"] {
        cluster.deploy(name, "a", spec(100));
    }
    cluster.ok(place("runs", 1, 1));
    cluster.ok(place("going", 1, 1));
    cluster.ok(delete("going"));
    cluster.ok(desired("halted", Desired::Stopped));
    assert_eq!(plan(&cluster.state, UnixMillis(0)), SchedulePlan::default());
}

/// A VM on host 1 with this many consecutive failures, the last at time 1000.
fn failed_times(times: u64) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.at = UnixMillis(1000);
    cluster.deploy("web", "a", spec(100));
    for epoch in 1..=times {
        cluster.ok(place("web", 1, epoch));
        cluster.ok(report(1, "web", epoch, failed(1, "boom")));
    }
    cluster
}

#[test]
fn backoff_doubles_until_operator_is_needed() {
    let mut out = String::new();
    for times in 0..=6 {
        let _ = write!(out, "{times} failures: {}", shown(&failed_times(times).state, 1000));
    }
    insta::assert_snapshot!(out, @"
    0 failures: default/web -> 1 at 1
    1 failures: default/web: the VM failed 1 time and will be retried
    again at 11000
    2 failures: default/web: the VM failed 2 times and will be retried
    again at 21000
    3 failures: default/web: the VM failed 3 times and will be retried
    again at 41000
    4 failures: default/web: the VM failed 4 times and will be retried
    again at 81000
    5 failures: default/web: the VM failed 5 times in a row; to retry, run `blixard vm start` or deploy a new generation
    6 failures: default/web: the VM failed 6 times in a row; to retry, run `blixard vm start` or deploy a new generation
    ");
}

#[test]
fn vm_is_placed_exactly_when_backoff_expires() {
    for (times, pause) in [(1, 10_000), (2, 20_000), (3, 40_000), (4, 80_000)] {
        let cluster = failed_times(times);
        let before = plan(&cluster.state, UnixMillis(1000 + pause - 1));
        assert_eq!(before.again_at, Some(UnixMillis(1000 + pause)));
        assert_eq!(before.placements, []);
        let after = plan(&cluster.state, UnixMillis(1000 + pause));
        assert_eq!(after.again_at, None);
        assert_eq!(after.placements[0].epoch, Epoch(times + 1));
    }
    let never = plan(&failed_times(5).state, UnixMillis(u64::MAX));
    assert!(never.placements.is_empty() && never.again_at.is_none());
}

#[test]
fn plan_wakes_at_earliest_backoff_expiry() {
    let mut cluster = failed_times(3);
    cluster.deploy("db", "a", spec(100));
    cluster.ok(place("db", 1, 1));
    cluster.at = UnixMillis(2000);
    cluster.ok(report(1, "db", 1, failed(1, "boom")));
    assert_eq!(plan(&cluster.state, UnixMillis(3000)).again_at, Some(UnixMillis(12_000)));
}

#[test]
fn new_generation_or_start_resets_backoff() {
    for change in [deploy(vec![definition("web", "b", spec(100))]), desired("web", Desired::Running)] {
        let mut cluster = failed_times(5);
        assert_eq!(plan(&cluster.state, UnixMillis(1000)).placements, []);
        cluster.ok(change);
        assert_eq!(plan(&cluster.state, UnixMillis(1000)).placements.len(), 1);
    }
}

/// The history of one VM before the plan is made.
#[derive(Debug, Clone)]
struct Past {
    memory_mib: u64,
    vcpus: u32,
    kvm: bool,
    priority: i32,
    system: bool,
    /// Its ended placements: `true` for a stop, `false` for a failure.
    ends: Vec<bool>,
    placed: Option<u64>,
    desired: Desired,
}

fn pasts() -> impl Strategy<Value = Past> {
    let what = (1..900_u64, 1..40_u32, any::<bool>(), -1..2_i32, prop::bool::weighted(0.9));
    let instance = (
        prop::collection::vec(any::<bool>(), 0..4),
        prop::option::of(1..4_u64),
        prop_oneof![4 => Just(Desired::Running), 1 => Just(Desired::Stopped)],
    );
    (what, instance).prop_map(|((memory_mib, vcpus, kvm, priority, system), (ends, placed, desired))| Past {
        memory_mib,
        vcpus,
        kvm,
        priority,
        system,
        ends,
        placed,
        desired,
    })
}

fn cluster_of(hosts: &[(u64, bool, bool)], pasts: &[Past]) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[]);
    for (node, &(memory_mib, kvm, hosts)) in (1..).zip(hosts) {
        cluster.ok(register(node, if hosts { &[Role::Host] } else { &[Role::Server] }));
        cluster.ok(session(node, 1, NodeFacts { kvm, ..facts(memory_mib) }));
    }
    cluster.arm();
    for (at, past) in pasts.iter().enumerate() {
        let name = format!("vm{at}");
        let mut wanted = spec(past.memory_mib);
        wanted.resources.vcpus = past.vcpus;
        wanted.kvm = if past.kvm { KvmUse::Required } else { KvmUse::Preferred };
        wanted.placement.priority = past.priority;
        let mut vm = definition(&name, "a", wanted);
        if !past.system {
            vm.system = "aarch64-linux".to_owned();
        }
        cluster.ok(deploy(vec![vm]));
        let mut epoch = 1;
        for end in &past.ends {
            if cluster.apply(place(&name, 1, epoch)).is_ok() {
                let end = if *end { VmReport::Stopped } else { failed(1, "boom") };
                cluster.ok(report_of(1, daemon(1, 1), &name, epoch, end));
                epoch += 1;
            }
        }
        if let Some(node) = past.placed
            && cluster.apply(place(&name, node, epoch)).is_ok()
        {
            cluster.ok(report(node, &name, epoch, running(1, HealthStatus::Healthy)));
        }
        cluster.ok(desired(&name, past.desired));
    }
    cluster
}

proptest! {
    #[test]
    fn plan_is_accepted_and_complete(
        hosts in prop::collection::vec((1..1500_u64, any::<bool>(), prop::bool::weighted(0.8)), 1..4),
        pasts in prop::collection::vec(pasts(), 0..12),
        now in 0..100_000_u64,
    ) {
        let mut cluster = cluster_of(&hosts, &pasts);
        let made = plan(&cluster.state, UnixMillis(now));
        prop_assert_eq!(&made, &plan(&cluster.state.clone(), UnixMillis(now)));
        for PlacementDecision { vm, node, epoch } in &made.placements {
            let facts = &cluster.state.nodes[node].session.as_ref().unwrap().facts;
            let record = &cluster.state.vms[vm];
            prop_assert_eq!(&facts.system, &record.target_generation().unwrap().system);
            let needs_kvm = cluster.state.target_spec(record).unwrap().kvm == KvmUse::Required;
            prop_assert!(facts.kvm || !needs_kvm);
            cluster.ok(place(&vm.to_string(), node.0, epoch.0));
        }
        // Every VM that should run is placed or pending, and a second plan places nothing.
        let unplaced = cluster.state.vms.iter().filter(|(_, vm)| vm.wanted() && vm.run.host().is_none());
        let unplaced: Vec<_> = unplaced.map(|(id, _)| id.clone()).collect();
        prop_assert_eq!(made.waiting.keys().cloned().collect::<Vec<_>>(), unplaced);
        prop_assert_eq!(plan(&cluster.state, UnixMillis(now)).placements, vec![]);
    }
}

fn host_failed(epoch: u64, reason: &str) -> Command {
    report(1, "web", epoch, VmReport::HostFailed { generation: GenerationNumber(1), reason: reason.into() })
}

#[test]
fn host_failures_retry_indefinitely_with_capped_backoff() {
    let mut cluster = failed_times(7);

    cluster.ok(place("web", 1, 8));
    cluster.ok(host_failed(8, "no node has it"));
    let text = shown(&cluster.state, 1000);
    assert_eq!(text, "default/web: the VM failed 8 times and will be retried\nagain at 301000\n");
    // A guest failure after that still waits for an operator.
    cluster.ok(place("web", 1, 9));
    cluster.ok(report(1, "web", 9, failed(1, "boom")));
    assert!(shown(&cluster.state, u64::MAX).contains("to retry"), "{}", shown(&cluster.state, u64::MAX));
}

#[test]
fn failure_timestamp_in_future_causes_no_backoff() {
    let mut cluster = failed_times(1);
    let year = 365 * 24 * 3_600_000;
    cluster.ok(place("web", 1, 2));
    cluster.at = UnixMillis(1000 + year);
    cluster.ok(report(1, "web", 2, failed(1, "boom")));
    assert_eq!(shown(&cluster.state, 1000), "default/web -> 1 at 3\n");
    // A small difference between servers' clocks is tolerated.
    assert!(shown(&cluster.state, year - 8000).contains("will be retried"));
}

#[test]
fn host_failures_do_not_count_towards_limit() {
    let mut cluster = failed_times(1);
    for epoch in 2..=20 {
        cluster.ok(place("web", 1, epoch));
        cluster.ok(host_failed(epoch, "the disk is full"));
    }
    for epoch in 21..=23 {
        cluster.ok(place("web", 1, epoch));
        cluster.ok(report(1, "web", epoch, failed(1, "boom")));
    }
    assert!(shown(&cluster.state, 1000).contains("the VM failed 23 times and will be retried"));
    assert!(shown(&cluster.state, u64::MAX).contains("-> 1"), "{}", shown(&cluster.state, u64::MAX));
    cluster.ok(place("web", 1, 24));
    cluster.ok(report(1, "web", 24, failed(1, "boom")));
    assert!(shown(&cluster.state, u64::MAX).contains("failed 5 times in a row"));
}
