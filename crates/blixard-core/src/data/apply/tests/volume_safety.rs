//! Volume invariants that must hold after every sequence of commands, checked against the accepted commands.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::{Definition, VolumeKind};
use blixard_model::{Epoch, NodeId, VmId, VolumeId, VolumeName};
use proptest::prelude::*;

use crate::data::state::volume_id;
use crate::fencing::assignment::{Index, Intent, assignments_of};
use crate::fixture::{
    Cluster, back, definition, delete, delete_volume, deploy, desired, discard, facts, forget_volumes, lost,
    place, report, running, session, spec, starting, vm, volume, volume_gone,
};
use crate::model::command::{Command, VolumeCommand};
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Creation, Desired, HealthStatus, NodeFacts, Phase, Run, Vm, VmReport, Volume,
    VolumeDisposition,
};
use crate::scheduler::{Planner, plan};
use crate::time::UnixMillis;

const VMS: [&str; 2] = ["db", "a/db"];
const VOLUMES: [&str; 2] = ["data", "more"];
const HOSTS: u64 = 3;
const DISK_MIB: u64 = 100;

#[derive(Debug, Clone)]
enum Op {
    /// Deploys a VM with these volumes (name, size and kind).
    Deploy { vm: usize, volumes: Vec<(usize, u64, VolumeKind)> },
    /// Places a VM at its next epoch.
    Place { vm: usize, node: u64 },
    /// Deploys a VM with all possible volumes.
    DeployAll { vm: usize },
    /// Places every pending VM on this host.
    PlaceWaiting { node: u64 },
    /// Stops a VM, deletes a volume, and starts the VM before the deletion has finished.
    StartDuringDeletion { vm: usize, volume: usize, node: u64 },
    /// Applies the scheduler's plan.
    Follow,
    /// Deletes all abandoned volumes.
    DeleteAbandoned,
    /// The host reports on the VM's current epoch.
    Report { vm: usize, report: VmReport },
    /// An operator starts or stops the VM.
    Desired { vm: usize, desired: Desired },
    /// With `files`, its volumes are deleted too.
    DeleteVm { vm: usize, files: bool },
    /// Deletes the current instance of a volume.
    DeleteVolume { vm: usize, volume: usize },
    /// Abandons one volume of the VM, or all.
    Forget { vm: usize, volume: Option<usize> },
    /// A host deletes the volumes and files that it must delete.
    Clean { node: u64 },
    /// The leader declares the host lost.
    Lost { node: u64 },
    /// A lost host returns.
    Back { node: u64 },
}

fn ops() -> impl Strategy<Value = Op> {
    let vm = || 0..VMS.len();
    let name = || 0..VOLUMES.len();
    let node = || 1..=HOSTS;
    let kind = prop_oneof![4 => Just(VolumeKind::Local), 1 => Just(VolumeKind::Ephemeral)];
    let volumes = prop::collection::vec((name(), 10..60_u64, kind), 0..3);
    let reports = prop_oneof![
        3 => (1..5_u64).prop_map(|generation| running(generation, HealthStatus::Healthy)),
        2 => (1..5_u64).prop_map(starting),
        3 => Just(VmReport::Stopped),
        1 => (1..5_u64).prop_map(|generation| crate::fixture::failed(generation, "no")),
    ];
    let wanted = prop_oneof![2 => Just(Desired::Running), 1 => Just(Desired::Stopped)];
    prop_oneof![
        10 => (vm(), volumes).prop_map(|(vm, volumes)| Op::Deploy { vm, volumes }),
        4 => (vm(), node()).prop_map(|(vm, node)| Op::Place { vm, node }),
        8 => vm().prop_map(|vm| Op::DeployAll { vm }),
        3 => node().prop_map(|node| Op::PlaceWaiting { node }),
        2 => (vm(), name(), node()).prop_map(|(vm, volume, node)| Op::StartDuringDeletion { vm, volume, node }),
        4 => Just(Op::Follow),
        6 => (vm(), reports).prop_map(|(vm, report)| Op::Report { vm, report }),
        3 => (vm(), wanted).prop_map(|(vm, desired)| Op::Desired { vm, desired }),
        1 => (vm(), any::<bool>()).prop_map(|(vm, files)| Op::DeleteVm { vm, files }),
        4 => (vm(), name()).prop_map(|(vm, volume)| Op::DeleteVolume { vm, volume }),
        2 => Just(Op::DeleteAbandoned),
        1 => (vm(), prop::option::of(name())).prop_map(|(vm, volume)| Op::Forget { vm, volume }),
        4 => node().prop_map(|node| Op::Clean { node }),
        2 => node().prop_map(|node| Op::Lost { node }),
        3 => node().prop_map(|node| Op::Back { node }),
    ]
}

fn wants(volumes: &[(usize, u64, VolumeKind)]) -> Definition {
    let mut spec = spec(1);
    let named: BTreeMap<_, _> = volumes.iter().map(|&(name, size, kind)| (name, (size, kind))).collect();
    spec.disks = named.into_iter().map(|(name, (size, kind))| volume(VOLUMES[name], size, kind)).collect();
    spec
}

/// The commands for an op in this state.
fn commands(op: &Op, cluster: &Cluster) -> Vec<Command> {
    let state = &cluster.state;
    match op {
        Op::Deploy { vm, volumes } => {
            let runner = ["a", "b", "c"][volumes.len()];
            vec![deploy(vec![definition(VMS[*vm], runner, wants(volumes))])]
        }
        Op::DeployAll { vm } => {
            let all: Vec<_> = (0..VOLUMES.len()).map(|name| (name, 60, VolumeKind::Local)).collect();
            vec![deploy(vec![definition(VMS[*vm], "all", wants(&all))])]
        }
        Op::PlaceWaiting { node } => {
            let waits = |(_, vm): &(&VmId, &Vm)| vm.wanted() && vm.run.host().is_none();
            let waiting = state.vms.iter().filter(waits);
            waiting.map(|(id, vm)| place(&id.to_string(), *node, vm.last_epoch.next().0)).collect()
        }
        Op::StartDuringDeletion { vm: at, volume, node } => {
            let Some(last) = state.vms.get(&vm(VMS[*at])).map(|vm| vm.last_epoch.next().0) else {
                return vec![];
            };
            vec![
                desired(VMS[*at], Desired::Stopped),
                delete_volume(&format!("{}:{}", VMS[*at], VOLUMES[*volume])),
                desired(VMS[*at], Desired::Running),
                place(VMS[*at], *node, last),
            ]
        }
        Op::Place { vm: at, node } => {
            let last = state.vms.get(&vm(VMS[*at])).map(|vm| vm.last_epoch.next().0);
            last.map(|epoch| place(VMS[*at], *node, epoch)).into_iter().collect()
        }
        Op::Follow => cluster.placement_commands(UnixMillis(u64::MAX)),
        Op::Report { vm: at, report: status } => match state.vms.get(&vm(VMS[*at])) {
            Some(record @ Vm { run: Run::Placed { node, epoch, .. }, .. }) => {
                vec![report(node.0, VMS[*at], epoch.0, truthful(record, status))]
            }
            _ => vec![],
        },
        Op::Desired { vm, desired: wanted } => vec![desired(VMS[*vm], *wanted)],
        Op::DeleteVm { vm, files: true } => vec![discard(VMS[*vm])],
        Op::DeleteVm { vm, files: false } => vec![delete(VMS[*vm])],
        Op::DeleteVolume { vm, volume } => vec![delete_volume(&format!("{}:{}", VMS[*vm], VOLUMES[*volume]))],
        Op::DeleteAbandoned => {
            let left =
                state.abandoned.iter().flat_map(|(vm, images)| images.iter().map(move |image| (vm, image)));
            let delete = |(vm, (name, image)): (&VmId, &(VolumeName, Volume))| {
                let volume = volume_id(vm, name);
                Command::Volume(VolumeCommand::Delete { volume, instance: Some(image.instance) })
            };
            left.map(delete).collect()
        }
        Op::Forget { vm, volume } => vec![forget_volumes(VMS[*vm], volume.map(|name| VOLUMES[name]))],
        Op::Clean { node } => {
            let grant = assignments_of(state, NodeId(*node));
            let gone = grant.deleted_volumes.iter().flat_map(|(vm, volumes)| {
                volumes.iter().map(move |(name, instance)| {
                    volume_gone(*node, &vm.to_string(), name.as_str(), instance.0)
                })
            });
            let discarded = grant.discarded.iter();
            let files =
                discarded.map(|(vm, epoch)| report(*node, &vm.to_string(), epoch.0, VmReport::FilesGone));
            gone.chain(files).collect()
        }
        Op::Lost { node } => vec![lost(*node)],
        Op::Back { node } => vec![back(*node)],
    }
}

/// Restricts a report to what a real host could send: it runs only what it has reported as starting. That may be an
/// outdated generation.
fn truthful(vm: &Vm, report: &VmReport) -> VmReport {
    match (report, vm.run.generation()) {
        (VmReport::Running { health, .. }, Some(generation)) => {
            VmReport::Running { generation, health: health.clone() }
        }
        (VmReport::Running { .. }, None) => VmReport::Starting { generation: vm.target },
        (other, _) => other.clone(),
    }
}

fn hosts() -> Cluster {
    let all: Vec<_> = (1..=HOSTS).map(|node| (node, 1000)).collect();
    let mut cluster = Cluster::with_hosts(&all);
    for node in 1..=HOSTS {
        cluster.ok(session(node, 1, NodeFacts { disk_mib: Some(DISK_MIB), ..facts(1000) }));
    }
    cluster
}

/// The expected volumes according to the accepted commands, with their host, instance and size.
#[derive(Default)]
struct Oracle {
    held: BTreeMap<VolumeId, (NodeId, Epoch, u64)>,
    /// Every instance so far. An instance is never reused.
    instances: BTreeSet<(VolumeId, Epoch)>,
}

impl Oracle {
    /// A record stays on its host, never shrinks, and is only removed on request.
    fn accepted(&mut self, command: &Command, before: &ClusterState, after: &ClusterState) {
        let mut now = BTreeMap::new();
        for (vm, volumes) in &after.volumes {
            for (name, record) in volumes {
                now.insert(volume_id(vm, name), (record.node, record.instance, record.size_mib));
            }
        }
        for (id, &(node, instance, size)) in &self.held {
            match now.get(id) {
                Some(&(host, instances, has)) => {
                    assert_eq!((host, instances), (node, instance), "{id} has moved");
                    assert!(has >= size, "{id} has shrunk from {size} to {has}");
                }
                None => assert!(may_go(command, id, before), "{id} is gone after {command:?}"),
            }
        }
        for (id, &(node, instance, _)) in now.iter().filter(|(id, _)| !self.held.contains_key(id)) {
            let placed = matches!(command, Command::Place { vm, node: host, epoch }
                if *vm == id.vm && *host == node && *epoch == instance);
            assert!(placed, "{id} was created by {command:?}");
            assert!(self.instances.insert((id.clone(), instance)), "instance {instance} of {id} was reused");
        }
        self.held = now;
    }
}

fn may_go(command: &Command, id: &VolumeId, before: &ClusterState) -> bool {
    let record = &before.volumes[&id.vm][&id.name];
    let run = before.vms.get(&id.vm).map(|vm| &vm.run);
    let reserved =
        matches!(run, Some(Run::Placed { epoch, phase: Phase::Assigned, .. }) if *epoch == record.instance);
    let unmade = reserved && record.made == Creation::Reserved;
    match command {
        Command::Report { vm, report: VmReport::Stopped | VmReport::Failed { .. }, .. } if *vm == id.vm => {
            unmade
        }
        Command::Fence(_) => unmade,
        Command::Volume(VolumeCommand::Forget { vm, .. })
        | Command::Report { vm, report: VmReport::FilesGone, .. } => *vm == id.vm,
        Command::Report { vm, report: VmReport::VolumeGone { volume }, .. } => {
            *vm == id.vm && *volume == id.name && record.disposition == VolumeDisposition::Delete
        }
        _ => false,
    }
}

/// A VM is assigned only where all its volumes are, and no disk is overcommitted.
fn check(state: &ClusterState) {
    for node in (1..=HOSTS).map(NodeId) {
        for (vm, assignment) in assignments_of(state, node).assignments {
            let Intent::Run(run) = assignment.intent else { continue };
            for (name, _) in run.spec.volumes_of(VolumeKind::Local) {
                let record = state.volume_record(&vm, &name).unwrap_or_else(|| panic!("{vm} has no {name}"));
                assert_eq!(record.node, node, "{vm} is assigned to a host without {name}");
                assert_eq!(record.disposition, VolumeDisposition::Keep, "{vm} runs with {name}");
                assert!(run.volumes.contains_key(&name), "the assignment of {vm} lacks {name}");
            }
        }
        let used = state.usage(node).disk_mib;
        assert!(used <= DISK_MIB, "{node} is overcommitted: {used} MiB");
    }
    for (id, vm) in state.vms.iter().filter(|(_, vm)| vm.wanted()) {
        let Some(spec) = state.target_spec(vm) else { continue };
        let hosts: BTreeSet<NodeId> =
            state.local_volumes(id, spec).filter_map(|(_, _, record)| Some(record?.node)).collect();
        assert!(hosts.len() <= 1, "{id} has volumes on several hosts: {hosts:?}");
    }
}

/// The incremental and the rebuilt plan are equal, and `apply` accepts them.
fn check_plan(planner: &mut Planner, cluster: &Cluster) {
    let now = UnixMillis(u64::MAX);
    let fresh = plan(&cluster.state, now);
    assert_eq!(planner.plan(&cluster.state, now), fresh);
    let mut then = cluster.clone();
    for placement in fresh.placements {
        let placed = then.apply(place(&placement.vm.to_string(), placement.node.0, placement.epoch.0));
        assert!(placed.is_ok(), "{}: {placed:?}", placement.vm);
    }
}

fn run(ops: &[Op]) -> BTreeMap<&'static str, u32> {
    let mut cluster = hosts();
    let mut oracle = Oracle::default();
    let mut planner = Planner::default();
    let mut index = Index::default();
    let mut reached = BTreeMap::<&str, u32>::new();
    for op in ops {
        for command in commands(op, &cluster) {
            let before = cluster.state.clone();
            let outcome = cluster.apply(command.clone());
            if outcome.is_ok() {
                oracle.accepted(&command, &before, &cluster.state);
            }
            *reached.entry(kind(&command, outcome.as_ref().err())).or_default() += 1;
            check(&cluster.state);
        }
        check_plan(&mut planner, &cluster);
        index.follow(&cluster.state);
        for node in (1..=HOSTS).map(NodeId) {
            assert_eq!(index.assignments(&cluster.state, node), assignments_of(&cluster.state, node));
        }
    }
    reached
}

fn kind(command: &Command, refused: Option<&Rejection>) -> &'static str {
    use crate::model::rejection::VolumeRejection as Refused;
    match (command, refused) {
        (Command::Deploy(_), Some(Rejection::Volume(Refused::OnSeveralHosts { .. }))) => "apart refused",
        (Command::Deploy(_), Some(Rejection::InsufficientCapacity { .. })) => "no capacity to grow",
        (Command::Place { .. }, Some(Rejection::Volume(Refused::Elsewhere { .. }))) => "elsewhere refused",
        (Command::Place { .. }, Some(Rejection::Volume(Refused::Going { .. }))) => "going refused",
        (Command::Place { .. }, Some(Rejection::InsufficientCapacity { .. })) => "no capacity",
        (Command::Place { epoch, .. }, None) if epoch.0 > 1 => "placed again",
        (Command::Volume(VolumeCommand::Forget { .. }), None) => "forgotten",
        (Command::Report { report: VmReport::VolumeGone { .. }, .. }, None) => "gone",
        (Command::Report { report: VmReport::FilesGone, .. }, None) => "files gone",
        _ => "other",
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn no_sequence_of_commands_moves_shrinks_or_loses_a_volume(ops in prop::collection::vec(ops(), 1..80)) {
        run(&ops);
    }
}

#[test]
fn generated_sequences_cover_interesting_cases() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let mut reached = BTreeMap::<&str, u32>::new();
    for _ in 0..400 {
        let ops = prop::collection::vec(ops(), 80).new_tree(&mut runner).unwrap().current();
        for (case, times) in run(&ops) {
            *reached.entry(case).or_default() += times;
        }
        if reached.len() == 10 && reached.values().all(|count| *count >= 5) {
            return;
        }
    }
    panic!("fewer than ten cases were reached five times: {reached:?}");
}
