//! Scheduler benchmark for `cargo xtask bench schedule`. Prints one JSON value on standard output.
//!
//! The cluster has 1,000 hosts in four zones and 10,000 VMs of 200 apps. Replicas of an app avoid each other, some
//! require a zone, and some use bin packing. The baseline scans every host for every VM. It applies the same capacity
//! and platform filter, but ignores affinities and gives no reasons.

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    reason = "a benchmark: it may panic, and its counts are small"
)]

use std::collections::BTreeMap;
use std::time::Instant;

use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::model::command::{
    Command, Deploy, DeployRollout, Envelope, FenceCommand, TakeOver, VmDefinition,
};
use blixard_core::model::{ClusterState, HostPolicy, NodeFacts, Role, Usage, VmReport};
use blixard_core::scheduler::{PlacementDecision, Planner};
use blixard_core::time::UnixMillis;
use blixard_model::definition::{Constraint, ConstraintOperator, Strategy};
use blixard_model::{
    ClosureRef, ClusterId, DaemonId, Definition, DeploymentId, LogPosition, NodeId, RequestId, Sha256Hash,
    VmId,
};

const HOSTS: u64 = 1000;
const VMS: u64 = 10_000;
const APPS: u64 = 200;
const STEADY: usize = 20_000;
const NOW: UnixMillis = UnixMillis(0);

#[derive(Default)]
struct Cluster {
    state: ClusterState,
    index: u64,
}

impl Cluster {
    fn apply(&mut self, command: Command) {
        self.index += 1;
        let request = RequestId(u128::from(self.index).to_be_bytes());
        let envelope = Envelope { request, at: NOW, by: None, command };
        self.state.apply(&envelope, LogPosition { term: 1, index: self.index }).unwrap();
    }

    fn place(&mut self, decided: &PlacementDecision) {
        let PlacementDecision { vm, node, epoch } = decided.clone();
        self.apply(Command::Place { vm, node, epoch });
    }
}

fn daemon(node: u64) -> DaemonId {
    DaemonId(u128::from(node).to_be_bytes())
}

fn with_hosts() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.apply(Command::InitCluster {
        cluster: ClusterId([1; 16]),
        machine_version: SUPPORTED_VERSIONS.newest,
    });
    for id in 1..=HOSTS {
        let (node, name) = (NodeId(id), format!("n{id}").parse().unwrap());
        cluster.apply(Command::RegisterNode { node, name, roles: [Role::Host].into() });
        let labels = [("zone".to_owned(), (id % 4).to_string())].into();
        let facts = NodeFacts {
            cpus: 32,
            memory_mib: 65_536 + 1024 * (id % 7),
            system: "x86_64-linux".to_owned(),
            kvm: true,
            kernel: String::new(),
            version: String::new(),
            disk_mib: Some(1 << 20),
            hypervisors: [].into(),
            nix_version: String::new(),
            policy: HostPolicy { labels, ..HostPolicy::default() },
            shared: [].into(),
            machine_version: SUPPORTED_VERSIONS.newest,
            restart_lease_ms: 0,
            cpu: "cpu".to_owned(),
            has_ceph: false,
        };
        let session =
            Command::OpenSession { node, daemon: daemon(id), boot: String::new(), facts: Box::new(facts) };
        cluster.apply(session);
    }
    let held = cluster.state.fencing.since.unwrap();
    for node in cluster.state.unfenced().collect::<Vec<_>>() {
        cluster.apply(Command::Fence(FenceCommand::FenceArmed { node, daemon: daemon(node.0), held }));
    }
    cluster
}

fn definition(number: u64) -> VmDefinition {
    let app = number % APPS;
    let mut spec = Definition::minimal(1 + u32::try_from(app % 4).unwrap(), 1024 << (app % 3));
    let label: BTreeMap<String, String> = [("app".to_owned(), app.to_string())].into();
    spec.labels = label.clone();
    spec.placement.anti_affinity = label;
    if app.is_multiple_of(5) {
        spec.placement.strategy = Strategy::Binpack;
    }
    if app.is_multiple_of(3) {
        let values = vec![(app % 4).to_string()];
        let (label, operator) = ("zone".to_owned(), ConstraintOperator::In);
        spec.placement.constraints = vec![Constraint { label, operator, values }];
    }
    let root: blixard_model::StorePath =
        format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-app-{app}").parse().unwrap();
    let hash = Sha256Hash([0; 32]);
    let closure =
        ClosureRef { root: root.clone(), nar_hash: hash, closure_digest: hash, path_count: 1, nar_size: 1 };
    VmDefinition { vm: id(number), drv: root, system: "x86_64-linux".to_owned(), closure, spec }
}

fn id(number: u64) -> VmId {
    format!("app-{}-{number}", number % APPS).parse().unwrap()
}

fn deploy(cluster: &mut Cluster) {
    let vms: Vec<VmDefinition> = (0..VMS).map(definition).collect();
    for vms in vms.chunks(1000) {
        cluster.apply(Command::Deploy(Deploy {
            deployment: DeploymentId([7; 16]),
            source: "git+https://example.org/machines".parse().unwrap(),
            named: None,
            take_over: TakeOver::Refuse,
            vms: vms.to_vec(),
            builder: None,
            base_revision: None,
            rollout: DeployRollout::default(),
        }));
    }
}

/// Decisions per second of the baseline scheduler, which scans every host, measured over this many VMs.
fn plain(state: &ClusterState, vms: usize) -> f64 {
    let mut used: BTreeMap<NodeId, Usage> = state.nodes.keys().map(|&id| (id, state.usage(id))).collect();
    let started = Instant::now();
    for vm in state.vms.values().take(vms) {
        let (generation, spec) = (vm.target_generation().unwrap(), state.target_spec(vm).unwrap());
        let fits = |(&id, node): (&NodeId, &blixard_core::model::Node)| {
            let facts = &node.session.as_ref()?.facts;
            facts
                .capacity()
                .fits(used[&id], Usage::of(spec))
                .ok()
                .filter(|()| facts.system == generation.system)?;
            Some((facts.memory_mib - used[&id].memory_mib, id))
        };
        let (_, best) = state.nodes.iter().filter_map(fits).max().unwrap();
        used.entry(best).and_modify(|used| *used = used.plus(spec));
    }
    vms as f64 / started.elapsed().as_secs_f64()
}

fn main() {
    let mut cluster = with_hosts();
    deploy(&mut cluster);
    let plain = plain(&cluster.state, 1000);

    let started = Instant::now();
    let mut planner = Planner::of(&cluster.state);
    let placed = planner.placements(&cluster.state, NOW).placements;
    let cold = placed.len() as f64 / started.elapsed().as_secs_f64();
    assert_eq!(placed.len() as u64, VMS);

    let started = Instant::now();
    for decided in &placed {
        cluster.place(decided);
    }
    let applied = placed.len() as f64 / started.elapsed().as_secs_f64();

    // Steady state: one VM at a time fails and is placed again. The measured time includes reading the state changes.
    let mut took = Vec::with_capacity(STEADY);
    planner.placements(&cluster.state, NOW);
    for round in 0..STEADY {
        let vm = id((round as u64 * 7919) % VMS);
        let of = &cluster.state.vms[&vm];
        let (node, epoch) = (of.run.host().unwrap(), of.last_epoch);
        let report = VmReport::Failed { generation: of.target, reason: "ended".to_owned() };
        let (daemon, sequence) = (daemon(node.0), of.last_report_sequence + 1);
        cluster.apply(Command::Report { node, daemon, sequence, vm, epoch, report });
        let started = Instant::now();
        let decided = planner.placements(&cluster.state, UnixMillis(u64::MAX)).placements;
        took.push(started.elapsed().as_secs_f64());
        assert_eq!(decided.len(), 1);
        cluster.place(&decided[0]);
    }
    let steady = STEADY as f64 / took.iter().sum::<f64>();
    took.sort_by(f64::total_cmp);
    let p99_us = took[took.len() * 99 / 100] * 1e6;
    println!(r#"{{"plain":{plain},"cold":{cold},"steady":{steady},"p99Us":{p99_us},"applied":{applied}}}"#);
}
