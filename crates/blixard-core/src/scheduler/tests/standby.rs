//! The choice of standby hosts, and the preference for them at failover.

use std::assert_matches;

use blixard_model::Definition;
use blixard_model::definition::{VmKind, VolumeKind};

use super::super::explain::explain;
use super::*;
use crate::fixture::{back, copied, keep_spec, lost, set_eligibility, standby, vm, volume};
use crate::model::{ClosurePresence, Eligibility};
use crate::scheduler::standby::spare::sole_copies;

/// `hosts` hosts of 1000 MiB, each running `vms` VMs of 100 MiB.
fn cluster(hosts: u64, vms: u64) -> Cluster {
    let all: Vec<_> = (1..=hosts).map(|host| (host, 1000)).collect();
    let mut cluster = Cluster::with_hosts(&all);
    for host in 1..=hosts {
        for index in 0..vms {
            cluster.deploy_running(&format!("vm-{host}-{index}"), host, spec(100));
        }
    }
    cluster
}

fn changes(cluster: &Cluster) -> Vec<StandbyChange> {
    Planner::of(&cluster.state).standbys(&cluster.state, None, usize::MAX).changes
}

/// Applies standby changes and completes their prefetches until none is left. Returns the number of changes.
fn settle(cluster: &mut Cluster) -> usize {
    let mut made = 0;
    loop {
        let changes = changes(cluster);
        if changes.is_empty() {
            return made;
        }
        for StandbyChange { vm, epoch, node } in changes {
            let name = vm.to_string();
            cluster.ok(standby(&name, epoch.0, node.map(|node| node.0)));
            if let Some(node) = node {
                let asked = cluster.state.vms[&vm].standbys.next.clone().unwrap().epoch;
                cluster.ok(report(node.0, &name, asked.0, copied(1, None)));
            }
            made += 1;
        }
        assert!(made < 1000, "the plan does not converge");
    }
}

fn standby_of(cluster: &Cluster, name: &str) -> Option<u64> {
    cluster.vm(name).standbys.next.as_ref().map(|next| next.node.0)
}

#[test]
fn standby_copies_are_spread_over_hosts() {
    let mut cluster = cluster(30, 4);
    assert_eq!(settle(&mut cluster), 120);
    let mut copies: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for vm in cluster.state.vms.values() {
        let host = vm.run.host().unwrap().0;
        let copy = vm.standbys.next.as_ref().unwrap().node.0;
        assert_ne!(host, copy);
        copies.entry(copy).or_default().push(host);
    }
    for (host, sources) in copies {
        let most = sources.iter().map(|source| sources.iter().filter(|other| *other == source).count()).max();
        assert!(sources.len() <= 8 && most <= Some(2), "{host} keeps {sources:?}");
    }
}

#[test]
fn standby_host_changes_only_when_ineligible() {
    let mut cluster = cluster(3, 1);
    settle(&mut cluster);
    let first = standby_of(&cluster, "vm-1-0").unwrap();
    let other = 5 - first;
    // More free capacity elsewhere does not justify a transfer.
    cluster.deploy_running("more", first, spec(500));
    settle(&mut cluster);
    assert_eq!(standby_of(&cluster, "vm-1-0"), Some(first));
    cluster.ok(lost(first));
    assert_eq!(settle(&mut cluster), 1, "only one VM has lost its copy");
    assert_eq!(standby_of(&cluster, "vm-1-0"), Some(other));
    cluster.ok(back(first));
    assert_eq!(standby_of(&cluster, "vm-1-0"), Some(other));
}

#[test]
fn immovable_vms_get_no_standby_copy() {
    let mut cluster = cluster(2, 0);
    cluster.deploy_running("large", 1, spec(900));
    cluster.deploy_running(
        "disk",
        1,
        Definition { disks: vec![volume("data", 10, VolumeKind::Local)], ..spec(1) },
    );
    cluster.deploy_running("stays", 1, keep_spec(1));
    cluster.deploy_running("other", 2, spec(500));
    assert_eq!(changes(&cluster), []);
    // A VM that no longer needs its copy releases it.
    cluster.ok(standby("disk", 1, Some(2)));
    let released = changes(&cluster);
    assert_eq!(released, [StandbyChange { vm: vm("disk"), epoch: Epoch(1), node: None }]);
}

/// Three hosts, and one VM that host 1 has built and that is not placed.
fn built_on_host_1(spec: Definition) -> Cluster {
    let mut cluster = cluster(3, 0);
    cluster.deploy("job", "a", spec);
    let generations = cluster.state.vms.values_mut().flat_map(|vm| vm.generations.values_mut());
    generations.for_each(|generation| generation.builder = Some(NodeId(1)));
    cluster
}

fn drain(cluster: &mut Cluster, node: u64) {
    cluster.ok(set_eligibility(node, Eligibility::Draining { max_parallel: 1, deadline: None }));
}

#[test]
fn idle_task_keeps_two_copies() {
    let mut cluster = built_on_host_1(Definition { kind: VmKind::Task, ..spec(1) });
    assert_eq!((settle(&mut cluster), standby_of(&cluster, "job")), (1, Some(2)));
    drain(&mut cluster, 1);
    assert_eq!(sole_copies(&cluster.state, NodeId(1)), []);
    settle(&mut cluster);
    drain(&mut cluster, 2);
    settle(&mut cluster);
    assert_eq!(standby_of(&cluster, "job"), Some(3));
}

#[test]
fn drain_copies_the_only_closure_of_a_waiting_vm() {
    let mut cluster = built_on_host_1(spec(5000));
    assert_eq!(changes(&cluster), []);
    drain(&mut cluster, 1);
    let sole = sole_copies(&cluster.state, NodeId(1));
    assert_matches!(&sole[..], [copy] if copy.is_copied, "{sole:?}");
    assert_eq!(settle(&mut cluster), 1);
    assert_eq!(sole_copies(&cluster.state, NodeId(1)), []);
}

#[test]
fn sole_copy_is_reported_when_no_host_can_take_it() {
    let mut cluster = built_on_host_1(spec(5000));
    (1..=3).for_each(|node| drain(&mut cluster, node));
    let sole = sole_copies(&cluster.state, NodeId(1));
    assert_matches!(&sole[..], [copy] if !copy.is_copied, "{sole:?}");
}

#[test]
fn standby_planning_resumes_after_last_vm() {
    let cluster = cluster(3, 2);
    let mut planner = Planner::default();
    let mut after = None;
    let mut seen = Vec::new();
    loop {
        let plan = planner.standbys(&cluster.state, after.as_ref(), 4);
        seen.push(plan.changes.len());
        after = plan.left;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(seen, [4, 2]);
}

/// `web` has lost host 1. Host 2 has a copy and `has` MiB, and host 3 has `other` MiB.
fn lost_with_a_copy(has: u64, other: u64, change: impl FnOnce(&mut Definition)) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, has), (3, other)]);
    let mut wanted = spec(100);
    change(&mut wanted);
    cluster.deploy_running("web", 1, wanted);
    cluster.ok(standby("web", 1, Some(2)));
    cluster.ok(report(2, "web", 1, copied(1, None)));
    cluster.ok(lost(1));
    cluster
}

#[test]
fn failover_prefers_standby_unless_much_worse() {
    let goes = |cluster: &Cluster| {
        let placed = plan(&cluster.state, UnixMillis(0)).placements;
        let explained = explain(&cluster.state, &vm("web"), UnixMillis(0)).unwrap();
        assert_eq!(explained.best, placed.first().map(|placement| placement.node), "the explanation agrees");
        placed[0].node.0
    };
    assert_eq!(goes(&lost_with_a_copy(600, 1000, |_| {})), 2);
    assert_eq!(goes(&lost_with_a_copy(400, 1000, |_| {})), 3, "host 2 has less than half the free memory");
    assert_eq!(
        goes(&lost_with_a_copy(50, 80, |spec| spec.resources.memory_mib = 60)),
        3,
        "the VM does not fit on host 2"
    );
    let avoids = |spec: &mut Definition| {
        spec.placement.anti_affinity = [("app".to_owned(), "db".to_owned())].into();
    };
    let mut cluster = lost_with_a_copy(1000, 1000, avoids);
    assert_eq!(goes(&cluster), 2);
    let labelled = Definition { labels: [("app".to_owned(), "db".to_owned())].into(), ..spec(1) };
    cluster.deploy_running("db", 2, labelled);
    assert_eq!(goes(&cluster), 3, "anti-affinity excludes host 2");
    let verdicts = explain(&cluster.state, &vm("web"), UnixMillis(0)).unwrap().verdicts;
    let there = |node| {
        verdicts.iter().find(|verdict| verdict.node == NodeId(node)).unwrap().result.clone().unwrap().closure
    };
    assert_eq!([there(2), there(3)], [ClosurePresence::Yes, ClosurePresence::No]);
}
