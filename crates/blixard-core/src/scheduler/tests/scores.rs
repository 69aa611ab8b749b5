//! Which host is chosen, and the reasons that are reported.

use std::fmt::Write as _;

use blixard_model::definition::{
    ConstraintOperator, Definition, Hypervisor, LABEL_NODE, LABEL_VM, ShareProtocol, Strategy, VolumeKind,
};

use super::super::explain::explain;
use super::*;
use crate::fixture::{constraint, deploy_replicas, share, vm, volume};
use crate::model::{DirectoryUse, HostPolicy, NodeFacts, SharedStorage, Sharing, Vm};

/// Hosts with these facts, numbered from 1.
fn hosts(all: impl IntoIterator<Item = NodeFacts>) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[]);
    for (node, facts) in (1..).zip(all) {
        cluster.add_host(node, facts);
    }
    cluster.arm();
    cluster
}

fn with_policy(memory_mib: u64, change: impl FnOnce(&mut HostPolicy)) -> NodeFacts {
    let mut facts = facts(memory_mib);
    change(&mut facts.policy);
    facts
}

fn text(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// A spec of 100 MiB, modified by `change`.
fn wants(change: impl FnOnce(&mut Definition)) -> Definition {
    let mut spec = spec(100);
    change(&mut spec);
    spec
}

/// Deploys the VMs in turn, and places each as planned.
fn place_each(cluster: &mut Cluster, vms: &[(&str, Definition)]) {
    for (name, spec) in vms {
        cluster.deploy(name, "a", spec.clone());
        cluster.place_all(plan(&cluster.state, UnixMillis(0)).placements);
    }
}

/// The host of each VM.
fn map(cluster: &Cluster) -> String {
    let at = |vm: &Vm| vm.run.host().map_or("-".to_owned(), |node| node.to_string());
    let each = cluster.state.vms.iter().map(|(id, vm)| format!("{}:{}", id.name(), at(vm)));
    each.collect::<Vec<_>>().join(" ")
}

fn explained(cluster: &Cluster, name: &str) -> String {
    let explanation = explain(&cluster.state, &vm(name), UnixMillis(0)).unwrap();
    let mut out = format!("best {:?}\n", explanation.best.map(|node| node.0));
    for verdict in explanation.verdicts {
        let _ = match verdict.result {
            Ok(score) => writeln!(out, "{}: {:?}, {} free", verdict.name, score.points, score.free_mib),
            Err(reason) => writeln!(out, "{}: {reason}", verdict.name),
        };
    }
    out
}

#[test]
fn host_policy_and_constraints_are_enforced() {
    let mut cluster = hosts([
        with_policy(1000, |policy| policy.hypervisors = [Hypervisor::Firecracker].into()),
        with_policy(1000, |policy| policy.tenants = ["shop".parse().unwrap()].into()),
        with_policy(1000, |policy| policy.labels = text(&[("zone", "b")])),
        with_policy(1000, |policy| policy.labels = text(&[("zone", "a"), ("old", "")])),
        with_policy(1000, |policy| policy.labels = text(&[("zone", "a")])),
        facts(1000),
    ]);
    let mut web = spec(100);
    web.placement.constraints = vec![
        constraint("zone", ConstraintOperator::In, &["a", "c"]),
        constraint("old", ConstraintOperator::Absent, &[]),
        constraint(LABEL_NODE, ConstraintOperator::NotIn, &["n9"]),
    ];
    cluster.deploy("web", "a", web);
    insta::assert_snapshot!(explained(&cluster, "web"), @"
    best Some(5)
    n5: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 1000 free
    n1: the host does not allow the hypervisor qemu
    n2: the host does not accept VMs of tenant default
    n3: the host does not match the constraint: label zone in [a, c]
    n4: the host does not match the constraint: label old absent
    n6: the host does not match the constraint: label zone in [a, c]
    ");
    let mut db = spec(100);
    db.placement.constraints = vec![constraint(LABEL_NODE, ConstraintOperator::In, &["n6"])];
    cluster.deploy("db", "a", db);
    insta::assert_snapshot!(shown(&cluster.state, 0), @"
    default/db -> 6 at 1
    default/web -> 5 at 1
    ");
}

#[test]
fn capacity_covers_memory_cpus_and_disk() {
    let mut small = facts(1000);
    small.disk_mib = Some(500);
    small.shared = [("data".parse().unwrap(), SharedStorage::Unfenced)].into();
    let mut cluster = hosts([with_policy(2000, |policy| policy.cpu_overcommit = 1), small]);
    let disk = |size_mib, kind| Definition { disks: vec![volume("data", size_mib, kind)], ..spec(100) };
    place_each(&mut cluster, &[("a", wants(|spec| spec.resources.vcpus = 4))]);
    cluster.deploy("wide", "a", wants(|spec| spec.resources.vcpus = 65));
    cluster.deploy("large", "a", disk(501, VolumeKind::Ephemeral));
    cluster.deploy("fits", "a", disk(500, VolumeKind::Local));
    cluster.deploy("elsewhere", "a", disk(9000, VolumeKind::Shared));
    insta::assert_snapshot!(shown(&cluster.state, 0), @"
    default/elsewhere -> 2 at 1
    default/fits -> 2 at 1
    default/large: no eligible node: n1: the VM needs 1 vCPU, but the host has 0 free; n2: the VM needs 501 MiB of disk, but the host has 0 free
    default/wide: no eligible node: n1: the VM needs 65 vCPUs, but the host has 0 free; n2: the VM needs 65 vCPUs, but the host has 62 free
    ");
}

#[test]
fn strategy_spreads_or_packs_vms() {
    let mut out = String::new();
    for strategy in [Strategy::Spread, Strategy::Binpack] {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 300), (3, 1000)]);
        let with_strategy = || wants(|spec| spec.placement.strategy = strategy);
        let names = ["a", "b", "c", "d", "e", "f"];
        place_each(&mut cluster, &names.map(|name| (name, with_strategy())));
        let _ = writeln!(out, "{strategy:?}: {}", map(&cluster));
    }
    insta::assert_snapshot!(out, @"
    Spread: a:1 b:3 c:1 d:3 e:1 f:3
    Binpack: a:2 b:2 c:2 d:1 e:1 f:1
    ");
}

#[test]
fn placement_follows_affinity_and_anti_affinity() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 900), (3, 800)]);
    let replica = || {
        wants(|spec| {
            spec.labels = text(&[("app", "web")]);
            spec.placement.anti_affinity = text(&[("app", "web")]);
        })
    };
    let near = |label: &'static str, value: &'static str| {
        wants(move |spec| spec.placement.affinity = text(&[(label, value)]))
    };
    let apart = wants(|spec| spec.placement.anti_affinity = text(&[(LABEL_VM, "web-1")]));
    place_each(
        &mut cluster,
        &[
            ("web-1", replica()),
            ("web-2", replica()),
            ("web-3", replica()),
            ("web-4", replica()),
            ("near-3", near(LABEL_VM, "default/web-3")),
            ("near-any", near("app", "web")),
            ("near-none", near("app", "mail")),
            ("apart", apart),
        ],
    );
    insta::assert_snapshot!(map(&cluster), @"apart:2 near-3:3 near-any:1 near-none:2 web-1:1 web-2:2 web-3:3 web-4:1");
    insta::assert_snapshot!(explained(&cluster, "web-2"), @"
    best Some(2)
    n2: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 5 }, 700 free
    n3: Points { preference: 0, affinity: 0, anti_affinity: -10, replicas: 0, history: 0 }, 600 free
    n1: Points { preference: 0, affinity: 0, anti_affinity: -20, replicas: 0, history: 0 }, 700 free
    ");
}

/// Deploys `web` with this many replicas, and places them all with one plan.
fn place_replicas(cluster: &mut Cluster, count: u32) {
    cluster.ok(deploy_replicas("web", count, "a", &spec(100)));
    cluster.place_all(plan(&cluster.state, UnixMillis(0)).placements);
}

#[test]
fn replicas_spread_before_they_share_a_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 9000), (2, 900), (3, 800)]);
    place_replicas(&mut cluster, 4);
    place_each(&mut cluster, &[("web-x", spec(100))]);
    insta::assert_snapshot!(map(&cluster), @"web-0:1 web-1:2 web-2:3 web-3:1 web-x:1");
    insta::assert_snapshot!(explained(&cluster, "web-1"), @"
    best Some(2)
    n2: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 5 }, 900 free
    n3: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: -10, history: 0 }, 700 free
    n1: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: -20, history: 0 }, 8700 free
    ");
}

#[test]
fn preferred_hosts_fill_first() {
    let mut cluster = hosts([
        with_policy(1000, |policy| policy.labels = text(&[("old", "")])),
        with_policy(100, |policy| policy.labels = text(&[("disk", "ssd")])),
        with_policy(100, |policy| policy.labels = text(&[("disk", "hdd")])),
    ]);
    let mut choosy = spec(100);
    choosy.placement.preferences = vec![
        constraint("disk", ConstraintOperator::In, &["ssd"]),
        constraint("old", ConstraintOperator::Absent, &[]),
    ];
    cluster.deploy("a", "a", choosy.clone());
    insta::assert_snapshot!(explained(&cluster, "a"), @"
    best Some(2)
    n2: Points { preference: 20, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 100 free
    n3: Points { preference: 10, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 100 free
    n1: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 1000 free
    ");
    place_each(&mut cluster, &["b", "c"].map(|name| (name, choosy.clone())));
    insta::assert_snapshot!(map(&cluster), @"a:2 b:3 c:1");
}

#[test]
fn vm_prefers_last_host_unless_it_failed_there() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 2000), (3, 1000)]);
    cluster.deploy("web", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    insta::assert_snapshot!(explained(&cluster, "web"), @"
    best Some(1)
    n1: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 5 }, 1000 free
    n2: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 2000 free
    n3: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 1000 free
    ");
    cluster.ok(place("web", 2, 2));
    cluster.ok(report(2, "web", 2, failed(1, "boom")));
    insta::assert_snapshot!(explained(&cluster, "web"), @"
    best Some(1)
    n1: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 1000 free
    n3: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 1000 free
    n2: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: -50 }, 2000 free
    ");
    // Without an alternative, it is retried on the same host.
    cluster.deploy("web", "a", spec(1500));
    cluster.ok(place("web", 2, 3));
    cluster.ok(report(2, "web", 3, failed(2, "boom")));
    insta::assert_snapshot!(explained(&cluster, "web"), @"
    best Some(2)
    n2: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: -50 }, 2000 free
    n1: the VM needs 1500 MiB of memory, but the host has 1000 free
    n3: the VM needs 1500 MiB of memory, but the host has 1000 free
    ");
}

#[test]
fn long_host_list_is_truncated() {
    let hosts: Vec<(u64, u64)> = (1..=20).map(|node| (node, 50)).collect();
    let mut cluster = Cluster::with_hosts(&hosts);
    cluster.deploy("web", "a", spec(100));
    let text = shown(&cluster.state, 0);
    assert!(text.contains("n8: the VM needs 100 MiB") && !text.contains("n9:"), "{text}");
    assert!(text.ends_with("; and 12 more\n"), "{text}");
    assert_eq!(explain(&cluster.state, &vm("web"), UnixMillis(0)).unwrap().verdicts.len(), 20);
}

#[test]
fn failing_vm_tries_every_host_before_repeating() {
    let mut cluster = hosts([facts(1000), facts(900), facts(800)]);
    cluster.deploy("web", "a", spec(100));
    let mut tried = Vec::new();
    for epoch in 1..=4 {
        let later = UnixMillis(1_000_000_000);
        let placements = plan(&cluster.state, later).placements;
        let [PlacementDecision { node, .. }] = placements[..] else { panic!("{placements:?}") };
        cluster.ok(place("web", node.0, epoch));
        cluster.ok(report(node.0, "web", epoch, failed(1, "no")));
        tried.push(node.0);
    }
    assert_eq!(tried, [1, 2, 3, 1]);
    // `vm start` clears the failure history.
    cluster.ok(desired("web", Desired::Running));
    assert!(cluster.state.vms[&vm("web")].failed_on.is_empty());
}

#[test]
fn vm_needs_host_that_allows_its_shares() {
    let sharing = |virtiofs, directory: &str, allowed| {
        let directories = [(directory.to_owned(), allowed)].into();
        with_policy(1000, |policy| policy.sharing = Sharing { virtiofs, directories })
    };
    let mut cluster = hosts([
        facts(1000),
        sharing(true, "/srv/media", DirectoryUse::Write),
        sharing(true, "/srv/work", DirectoryUse::Read),
        sharing(false, "/srv/work", DirectoryUse::Write),
        sharing(true, "/srv/work", DirectoryUse::Write),
    ]);
    let shares = |source| wants(|spec| spec.shares = vec![share(source, ShareProtocol::Virtiofs)]);
    cluster.deploy("web", "a", shares("/srv/work"));
    insta::assert_snapshot!(explained(&cluster, "web"), @"
    best Some(5)
    n5: Points { preference: 0, affinity: 0, anti_affinity: 0, replicas: 0, history: 0 }, 1000 free
    n1: the host does not allow sharing /srv/work: add it to the host's `shared_directories`
    n2: the host does not allow sharing /srv/work: add it to the host's `shared_directories`
    n3: the host allows VMs only to read /srv/work, but the VM's share is writable: set `readOnly` on the share, or `writable` in the host's `shared_directories`
    n4: the host has no virtiofsd, which the VM's shares require
    ");
    cluster.deploy("db", "a", shares("/etc"));
    insta::assert_snapshot!(shown(&cluster.state, 0), @"
    default/web -> 5 at 1
    default/db: no eligible node: n1: the host does not allow sharing /etc: add it to the host's `shared_directories`; n2: the host does not allow sharing /etc: add it to the host's `shared_directories`; n3: the host does not allow sharing /etc: add it to the host's `shared_directories`; n4: the host does not allow sharing /etc: add it to the host's `shared_directories`; n5: the host does not allow sharing /etc: add it to the host's `shared_directories`
    ");
}
