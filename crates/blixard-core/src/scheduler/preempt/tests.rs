//! Which VMs are preempted, and for which VM.

use proptest::prelude::*;

use super::*;
use crate::fixture::{Cluster, failed, place, report, spec, vm};
use crate::model::command::{Command, PlacementCommand};
use crate::model::rejection::Rejection;
use crate::model::{Desired, VmReport};
use crate::scheduler;

fn preemption(preemption: Preemption) -> Command {
    Command::Placement(PlacementCommand::SetPreemption { preemption })
}

fn runs(cluster: &mut Cluster, name: &str, node: u64, memory: u64, priority: i32) {
    let mut spec = spec(memory);
    spec.placement.priority = priority;
    cluster.deploy(name, name, spec);
    cluster.start_on(name, node, 1);
}

fn wants(cluster: &mut Cluster, name: &str, memory: u64, priority: i32) {
    let mut spec = spec(memory);
    (spec.placement.priority, spec.placement.preempts) = (priority, true);
    cluster.deploy(name, name, spec);
}

/// Two hosts of 400 MiB, filled with VMs of priorities 0 to 3.
fn full_without_preemption() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 400), (2, 400)]);
    runs(&mut cluster, "low", 1, 100, 0);
    runs(&mut cluster, "mid", 1, 300, 1);
    runs(&mut cluster, "one", 2, 200, 2);
    runs(&mut cluster, "two", 2, 200, 3);
    cluster
}

fn full() -> Cluster {
    let mut cluster = full_without_preemption();
    cluster.ok(preemption(Preemption::On));
    cluster
}

fn planned(cluster: &Cluster) -> Vec<String> {
    let shown =
        |Eviction { vm, epoch, by, .. }: &Eviction| format!("{} at {epoch} for {}", vm.name(), by.name());
    plan(&cluster.state, UnixMillis(0)).iter().map(shown).collect()
}

fn placed(cluster: &Cluster) -> Vec<(VmId, u64)> {
    let placements = scheduler::plan(&cluster.state, UnixMillis(0)).placements;
    placements.into_iter().map(|placement| (placement.vm, placement.node.0)).collect()
}

fn evict(name: &str, by: &str) -> Command {
    Command::Placement(PlacementCommand::Preempt { vm: vm(name), epoch: Epoch(1), by: vm(by) })
}

#[test]
fn preemption_must_be_enabled() {
    let mut cluster = full_without_preemption();
    wants(&mut cluster, "vip", 100, 9);
    assert_eq!(planned(&cluster), [] as [&str; 0]);
    assert_eq!(cluster.apply(evict("low", "vip")), Err(Rejection::NoPreemption));
    cluster.ok(preemption(Preemption::On));
    assert_eq!(planned(&cluster), ["low at 1 for vip"]);
    cluster.ok(preemption(Preemption::Off));
    assert_eq!(planned(&cluster), [] as [&str; 0]);
}

#[test]
fn failed_vm_does_not_preempt_on_retry() {
    let mut cluster = full();
    wants(&mut cluster, "vip", 100, 9);
    cluster.ok(evict("low", "vip"));
    cluster.ok(report(1, "low", 1, VmReport::Stopped));
    cluster.ok(place("vip", 1, 1));
    cluster.ok(report(1, "vip", 1, failed(1, "it ended")));
    cluster.start_on("low", 1, 2);
    let later = UnixMillis(1 << 40);
    assert_eq!(plan(&cluster.state, later), []);
    cluster.state.vms.get_mut(&vm("vip")).unwrap().failures = 0;
    assert_eq!(plan(&cluster.state, later).len(), 1, "only its failure prevented preemption");
}

#[test]
fn only_necessary_lowest_priority_vms_are_preempted() {
    for (memory, expected) in [
        (100, vec!["low at 1 for vip"]),
        (300, vec!["mid at 1 for vip"]),
        (400, vec!["low at 1 for vip", "mid at 1 for vip"]),
        (401, vec![]),
    ] {
        let mut cluster = full();
        wants(&mut cluster, "vip", memory, 9);
        assert_eq!(planned(&cluster), expected, "{memory}");
    }
}

#[test]
fn victim_frees_size_of_running_generation() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.ok(preemption(Preemption::On));
    runs(&mut cluster, "low", 1, 900, 0);
    cluster.deploy("low", "next", spec(100));
    wants(&mut cluster, "vip", 500, 9);
    assert_eq!(planned(&cluster), ["low at 1 for vip"]);
}

#[test]
fn preemption_needs_higher_priority_and_opt_in() {
    let mut cluster = full();
    wants(&mut cluster, "equal", 300, 1);
    assert_eq!(planned(&cluster), [] as [&str; 0]);
    let mut modest = spec(300);
    modest.placement.priority = 9;
    cluster.deploy("modest", "modest", modest);
    assert_eq!(planned(&cluster), [] as [&str; 0]);
    for by in ["equal", "modest"] {
        let expected = Rejection::NoHigherPriority { vm: vm("mid"), by: vm(by) };
        assert_eq!(cluster.apply(evict("mid", by)), Err(expected));
    }
    assert!(cluster.vm("mid").should_keep_placement());
}

#[test]
fn freed_capacity_goes_to_preempting_vm() {
    let mut cluster = full();
    wants(&mut cluster, "vip", 100, 9);
    cluster.ok(evict("low", "vip"));
    assert_eq!(planned(&cluster), [] as [&str; 0], "the stopping VM frees the capacity");
    let waits = scheduler::plan(&cluster.state, UnixMillis(0)).waiting;
    assert_eq!(
        waits[&vm("vip")].to_string(),
        "the VM is waiting for lower-priority default/low to stop and free capacity"
    );
    cluster.ok(report(1, "low", 1, VmReport::Stopped));
    assert_eq!(placed(&cluster), [(vm("vip"), 1)]);
    cluster.ok(place("vip", 1, 1));
    let plan = scheduler::plan(&cluster.state, UnixMillis(0));
    assert_eq!(
        plan.waiting[&vm("low")].to_string(),
        "the VM was preempted by higher-priority default/vip; no eligible node: n1: the VM needs 100 MiB of memory, but the host has 0 free; \
         n2: the VM needs 100 MiB of memory, but the host has 0 free"
    );
    assert_eq!(planned(&cluster), [] as [&str; 0], "the victim does not preempt in return");
}

#[test]
fn early_victim_does_not_reclaim_capacity() {
    for [first, second] in [["low", "mid"], ["mid", "low"]] {
        let mut cluster = full();
        wants(&mut cluster, "vip", 400, 9);
        wants(&mut cluster, "small", 100, 0);
        cluster.ok(evict("low", "vip"));
        cluster.ok(evict("mid", "vip"));
        cluster.ok(report(1, first, 1, VmReport::Stopped));
        let plan = scheduler::plan(&cluster.state, UnixMillis(0));
        assert_eq!(plan.placements, [], "not all victims have stopped");
        assert_eq!(planned(&cluster), [] as [&str; 0]);
        cluster.ok(report(1, second, 1, VmReport::Stopped));
        assert_eq!(placed(&cluster), [(vm("vip"), 1)]);
    }
}

#[test]
fn restarted_victim_is_preempted_again() {
    let mut cluster = full();
    wants(&mut cluster, "vip", 100, 9);
    cluster.ok(evict("low", "vip"));
    for desired in [Desired::Stopped, Desired::Running] {
        cluster.ok(Command::SetDesired { vm: vm("low"), desired });
    }
    assert_eq!(planned(&cluster), ["low at 1 for vip"]);
}

#[test]
fn vm_that_fits_elsewhere_preempts_nothing() {
    let mut cluster = full();
    cluster.ok(report(2, "two", 1, VmReport::Stopped));
    cluster.ok(crate::fixture::delete("two"));
    wants(&mut cluster, "vip", 200, 9);
    assert_eq!(planned(&cluster), [] as [&str; 0]);
}

#[test]
fn late_preemption_is_rejected() {
    let mut cluster = full();
    wants(&mut cluster, "vip", 100, 9);
    cluster.ok(report(1, "low", 1, VmReport::Stopped));
    cluster.ok(place("vip", 1, 1));
    assert_eq!(cluster.apply(evict("mid", "vip")), Err(Rejection::NotWanted { vm: vm("vip") }));
    assert_eq!(cluster.apply(evict("low", "vip")), Err(Rejection::NotPlaced { vm: vm("low") }));
    assert!(cluster.vm("mid").should_keep_placement());
}

#[test]
fn preemption_applies_to_one_epoch_only() {
    let mut cluster = full();
    wants(&mut cluster, "vip", 100, 9);
    cluster.ok(report(1, "low", 1, VmReport::Stopped));
    cluster.ok(place("low", 1, 2));
    let refused = Rejection::OtherEpoch { vm: vm("low"), node: NodeId(1), epoch: Epoch(1) };
    assert_eq!(cluster.apply(evict("low", "vip")), Err(refused));
    assert!(cluster.vm("low").should_keep_placement());
}

proptest! {
    #[test]
    fn preemption_converges_and_uses_freed_capacity(
        there in prop::collection::vec((1..3_u64, 1..5_u64, 0..4_i32), 0..8),
        waiting in prop::collection::vec((1..6_u64, 0..5_i32), 1..4),
    ) {
        let mut cluster = Cluster::with_hosts(&[(1, 500), (2, 500)]);
        for (at, (node, memory, priority)) in there.into_iter().enumerate() {
            let name = format!("vm-{at}");
            let mut spec = spec(memory * 100);
            spec.placement.priority = priority;
            cluster.deploy(&name, &name, spec);
            if cluster.apply(place(&name, node, 1)).is_err() {
                cluster.ok(crate::fixture::delete(&name));
            }
        }
        for (at, (memory, priority)) in waiting.into_iter().enumerate() {
            wants(&mut cluster, &format!("vip-{at}"), memory * 100, priority);
        }
        cluster.ok(preemption(Preemption::On));
        // Run until stable: victims stop, and VMs that fit are placed.
        for _ in 0..20 {
            cluster.place_all(scheduler::plan(&cluster.state, UnixMillis(0)).placements);
            let evictions = plan(&cluster.state, UnixMillis(0));
            if evictions.is_empty() {
                return Ok(());
            }
            for Eviction { vm, node, epoch, by } in evictions {
                cluster.ok(Command::Placement(PlacementCommand::Preempt { vm: vm.clone(), epoch, by }));
                cluster.ok(report(node.0, &vm.to_string(), epoch.0, VmReport::Stopped));
            }
            let placed = scheduler::plan(&cluster.state, UnixMillis(0)).placements;
            prop_assert!(!placed.is_empty(), "a VM was preempted, but none was placed");
        }
        prop_assert!(false, "VMs preempt each other endlessly");
    }
}
