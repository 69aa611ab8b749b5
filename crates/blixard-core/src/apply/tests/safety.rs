//! Invariants that must hold after every sequence of commands, checked against the accepted commands.
//!
//! Arguments come from small domains, so that they collide. Half of the commands use the current epoch and daemon, so
//! that sequences make progress.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{CertificateSerial, DaemonId, Epoch, GenerationNumber, NodeId, Sha256Hash, VmId};
use proptest::prelude::*;

use super::{deploy_of, no_answer};
use crate::fixture::{
    Cluster, daemon, definition, delete, desired, discard, facts, failed, place, report_of, restart, running,
    session, spec, starting, vm,
};
use crate::model::command::{AdmitNode, Command, MembershipCommand, Outcome, TakeOver, VmChange};
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Departure, Desired, EVENTS_KEPT, EventKind, GENERATIONS_KEPT, HealthStatus, Node,
    PeerStatus, Restart, Role, Run, VmReport,
};

const VMS: [&str; 3] = ["web", "db", "a/web"];
const MEMORY_MIB: u64 = 1000;

#[derive(Debug, Clone)]
enum Op {
    /// Forgets a leaving node that has no VMs.
    ForgetLeaving,
    /// A command whose arguments do not depend on the state.
    Raw(Box<Command>),
    /// Places a VM at its next epoch.
    PlaceNext { vm: usize, node: u64 },
    /// The current daemon reports on the VM's current epoch.
    ReportCurrent { vm: usize, report: VmReport },
    /// The current daemon reports the health of the target generation.
    Judge { vm: usize, health: HealthStatus },
    /// The previous command, with a new request ID.
    Repeat,
    /// The previous command, with the same request ID.
    Duplicate,
}

fn reports() -> impl Strategy<Value = VmReport> {
    let generation = 1..4_u64;
    prop_oneof![
        generation.clone().prop_map(starting),
        generation.clone().prop_map(|generation| running(generation, HealthStatus::Pending)),
        generation.clone().prop_map(|generation| running(generation, HealthStatus::Healthy)),
        Just(VmReport::Stopped),
        Just(VmReport::FilesGone),
        generation.prop_map(|generation| failed(generation, "boom")),
    ]
}

fn deployments() -> impl Strategy<Value = Command> {
    let entry = (0..VMS.len(), 0..3_usize, 1..11_u64);
    let runners = ["a", "b", "c"];
    (prop::collection::vec(entry, 0..3), any::<bool>(), 0..5_u8).prop_map(move |(vms, take_over, source)| {
        let vms = vms
            .into_iter()
            .map(|(vm, runner, memory)| definition(VMS[vm], runners[runner], spec(memory * 100)));
        let mut command = deploy_of(vms.collect());
        if source == 0 {
            command.source = "git+https://example.org/others".parse().unwrap();
        }
        if take_over {
            command.take_over = TakeOver::Allow;
        }
        Command::Deploy(command)
    })
}

/// Two tokens, with two machines and two names that race for them. Node IDs cover existing and future nodes.
fn memberships() -> impl Strategy<Value = Command> {
    let secret = || (0..2_u8).prop_map(|secret| Sha256Hash::of(&[secret]));
    let roles = || {
        let host = [Role::Server, Role::Host];
        prop_oneof![Just([Role::Server].into()), Just(host.into()), Just([Role::Builder].into())]
    };
    let node = || (1..6_u64).prop_map(NodeId);
    let address = || "n:1".parse().unwrap();
    prop_oneof![
        1 => Just(adopt()),
        1 => node().prop_map(move |node| MembershipCommand::SetAddress { node, address: address() }),
        4 => (secret(), roles(), 0..50_u64).prop_map(
            |(token, roles, ttl_ms)| MembershipCommand::CreateToken { token, roles, ttl_ms, name: None }
        ),
        6 => (secret(), secret(), 3..5_u64, roles()).prop_map(move |(token, key, name, roles)| {
            let name = format!("n{name}").parse().unwrap();
            let address = Some(address());
            MembershipCommand::AdmitNode(AdmitNode { rejoins: None, token, key, name, roles, address })
        }),
        2 => node().prop_map(|node| {
            MembershipCommand::CertifyNode { node, shown: Some(CertificateSerial(node.0)) }
        }),
        4 => node().prop_map(|node| MembershipCommand::RemoveNode { node }),
        5 => node().prop_map(|node| MembershipCommand::ForgetNode { node }),
    ]
    .prop_map(Command::Membership)
}

fn ops() -> impl Strategy<Value = Op> {
    let name = || (0..VMS.len()).prop_map(|vm| VMS[vm]);
    let wanted = prop_oneof![Just(Desired::Running), Just(Desired::Stopped)];
    let raw = prop_oneof![
        8 => deployments(),
        2 => (name(), 1..4_u64, 0..5_u64).prop_map(|(vm, node, epoch)| place(vm, node, epoch)),
        4 => (1..4_u64, 1..3_u64, 1..4_u64, name(), 0..5_u64, reports()).prop_map(
            |(node, sender, start, vm, epoch, report)| report_of(node, daemon(sender, start), vm, epoch, report)
        ),
        2 => (1..4_u64, 1..4_u64).prop_map(|(node, start)| session(node, start, facts(MEMORY_MIB))),
        4 => (name(), wanted).prop_map(|(vm, wanted)| desired(vm, wanted)),
        1 => name().prop_map(delete),
        1 => name().prop_map(discard),
        1 => name().prop_map(restart),
        1 => (name(), 0..5_u64).prop_map(|(name, epoch)| {
            Command::MoveVm { vm: vm(name), epoch: Epoch(epoch) }
        }),
        12 => memberships(),
    ];
    prop_oneof![
        8 => raw.prop_map(|command| Op::Raw(Box::new(command))),
        4 => (0..VMS.len(), 1..3_u64).prop_map(|(vm, node)| Op::PlaceNext { vm, node }),
        4 => (0..VMS.len(), reports()).prop_map(|(vm, report)| Op::ReportCurrent { vm, report }),
        2 => (0..VMS.len(), any::<bool>()).prop_map(|(vm, is_healthy)| {
            Op::Judge { vm, health: if is_healthy { HealthStatus::Healthy } else { no_answer() } }
        }),
        1 => Just(Op::ForgetLeaving),
        1 => Just(Op::Repeat),
        1 => Just(Op::Duplicate),
    ]
}

/// The command for an op in this state.
fn command(op: &Op, state: &ClusterState, before: Option<&Command>) -> Option<Command> {
    match op {
        Op::Raw(command) => Some((**command).clone()),
        Op::ForgetLeaving => {
            let empty = |id: &NodeId| state.vms.values().all(|vm| vm.run.host() != Some(*id));
            let leaving =
                |(id, node): &(&NodeId, &Node)| node.departure != Departure::NotRequested && empty(id);
            let (&node, _) = state.nodes.iter().find(leaving)?;
            Some(Command::Membership(MembershipCommand::ForgetNode { node }))
        }
        Op::PlaceNext { vm: at, node } => {
            let epoch = state.vms.get(&vm(VMS[*at]))?.last_epoch.next();
            Some(place(VMS[*at], *node, epoch.0))
        }
        Op::ReportCurrent { vm: at, report } => report_current(*at, report.clone(), state),
        Op::Judge { vm: at, health } => {
            let target = state.vms.get(&vm(VMS[*at]))?.target;
            report_current(*at, running(target.0, health.clone()), state)
        }
        Op::Repeat | Op::Duplicate => before.cloned(),
    }
}

/// A report about a placed VM from its host's current daemon.
fn report_current(at: usize, report: VmReport, state: &ClusterState) -> Option<Command> {
    let Run::Placed { node, epoch, .. } = state.vms.get(&vm(VMS[at]))?.run else {
        return None;
    };
    let daemon = state.nodes[&node].session.as_ref()?.daemon;
    Some(report_of(node.0, daemon, VMS[at], epoch.0, report))
}

/// The expected state, derived only from the accepted commands.
#[derive(Default)]
struct Oracle {
    daemons: BTreeMap<NodeId, DaemonId>,
    replaced: BTreeSet<(NodeId, DaemonId)>,
    open: BTreeMap<VmId, (NodeId, Epoch)>,
    used: BTreeMap<(VmId, Epoch), NodeId>,
    last: BTreeMap<VmId, Epoch>,
    generations: BTreeMap<VmId, BTreeSet<GenerationNumber>>,
    members: BTreeSet<NodeId>,
    gone: BTreeSet<NodeId>,
    serials: BTreeMap<CertificateSerial, NodeId>,
    tokens: BTreeMap<Sha256Hash, (Sha256Hash, NodeId)>,
}

impl Oracle {
    fn accepted(&mut self, command: &Command, outcome: &Outcome, after: &ClusterState) {
        match command {
            Command::OpenSession { node, daemon, .. } => {
                assert!(!self.replaced.contains(&(*node, *daemon)), "a replaced daemon got its session back");
                if let Some(before) = self.daemons.insert(*node, *daemon)
                    && before != *daemon
                {
                    self.replaced.insert((*node, before));
                }
            }
            Command::Deploy(deploy) => self.deployed(deploy.take_over, outcome, after),
            Command::Data(_) | Command::Rehearse(_) | Command::Ingress(_) | Command::Automation(_) => {
                unreachable!("no such command is generated")
            }
            Command::Membership(command) => self.joined(command, outcome),
            Command::Place { vm, node, epoch } => {
                assert_eq!(self.open.get(vm), None, "{vm} is placed already");
                assert_eq!(self.used.insert((vm.clone(), *epoch), *node), None, "used twice");
                if let Some(last) = self.last.insert(vm.clone(), *epoch) {
                    assert_eq!(last.next(), *epoch, "epochs grow by one");
                }
                self.open.insert(vm.clone(), (*node, *epoch));
            }
            Command::Report { node, daemon, vm, epoch, report: VmReport::FilesGone, .. } => {
                assert_eq!(self.daemons.get(node), Some(daemon), "the report is from a stale daemon");
                assert_eq!(self.open.get(vm), None, "it is on a host");
                assert_eq!(self.used.get(&(vm.clone(), *epoch)), Some(node), "another host has its files");
            }
            Command::Report { node, daemon, vm, epoch, report, .. } => {
                assert_eq!(self.daemons.get(node), Some(daemon), "the report is from a stale daemon");
                assert_eq!(self.open.get(vm), Some(&(*node, *epoch)), "the report is for another epoch");
                if matches!(report, VmReport::Stopped | VmReport::Failed { .. } | VmReport::HostFailed { .. })
                {
                    self.open.remove(vm);
                }
            }
            Command::SetNodeKey { .. }
            | Command::ForgetGenerations { .. }
            | Command::InitCluster { .. }
            | Command::CacheEvaluation(_)
            | Command::StaleEvaluation { .. }
            | Command::Fence(_)
            | Command::Volume(_)
            | Command::Placement(_)
            | Command::CheckDigest { .. }
            | Command::Network(_)
            | Command::Secret(_)
            | Command::Access(_)
            | Command::Task(_)
            | Command::Rollout(_)
            | Command::AnnounceVersion { .. }
            | Command::RegisterNode { .. }
            | Command::SetDesired { .. }
            | Command::KillVm { .. }
            | Command::RestartVm { .. }
            | Command::MoveVm { .. }
            | Command::DeleteVm { .. } => {}
        }
    }

    fn joined(&mut self, command: &MembershipCommand, outcome: &Outcome) {
        if let Outcome::Certified { node, serial, .. } = outcome {
            assert!(!self.gone.contains(node), "node {node} was removed");
            assert!(
                self.serials.last_key_value().is_none_or(|(last, _)| last < serial),
                "a serial was reused"
            );
            self.serials.insert(*serial, *node);
            if let MembershipCommand::AdmitNode(admit) = command {
                self.members.insert(*node);
                let made = self.tokens.entry(admit.token).or_insert((admit.key, *node));
                assert_eq!(*made, (admit.key, *node), "a token admits one node, for one machine");
            }
        }
        if let MembershipCommand::ForgetNode { node } = command {
            self.members.remove(node);
            self.gone.insert(*node);
            assert!(self.open.values().all(|(host, _)| host != node), "node {node} was removed with VMs");
        }
    }

    fn check_members(&self, state: &ClusterState) {
        assert_eq!(state.nodes.keys().copied().collect::<BTreeSet<_>>(), self.members);
        let names: BTreeSet<_> = state.nodes.values().map(|node| &node.name).collect();
        assert_eq!(names.len(), state.nodes.len(), "two nodes share a name");
        for (&serial, &node) in &self.serials {
            let peer_status = state.peer_status(node, serial);
            assert_ne!(peer_status, PeerStatus::Newer);
            assert_eq!(peer_status == PeerStatus::Removed, self.gone.contains(&node), "{node} {serial}");
        }
    }

    fn deployed(&mut self, take_over: TakeOver, outcome: &Outcome, after: &ClusterState) {
        let Outcome::Deployed { vms, .. } = outcome else { panic!("{outcome:?}") };
        for deployed in vms {
            let seen = self.generations.entry(deployed.vm.clone()).or_default();
            let is_only_taken_over = take_over == TakeOver::Allow && seen.contains(&deployed.generation);
            if deployed.change == VmChange::Unchanged || is_only_taken_over {
                let rollback = after.vms[&deployed.vm].rollback.as_ref();
                let newest = rollback.map_or(deployed.generation, |rollback| rollback.from);
                assert_eq!(
                    seen.last(),
                    Some(&newest),
                    "the target is the newest generation, unless it was rolled back"
                );
                assert!(seen.contains(&deployed.generation));
            } else {
                assert!(seen.last().is_none_or(|last| *last < deployed.generation));
                seen.insert(deployed.generation);
            }
        }
    }

    /// A deleted VM may be recreated. Its generations restart at 1, but its epochs continue.
    fn forget_deleted(&mut self, state: &ClusterState) {
        self.generations.retain(|vm, _| state.vms.contains_key(vm));
        self.last.retain(|vm, _| state.vms.contains_key(vm));
    }

    fn check(&self, state: &ClusterState) {
        let placed = |(vm, record): (&VmId, &crate::model::Vm)| match record.run {
            Run::Placed { node, epoch, .. } => Some((vm.clone(), (node, epoch))),
            Run::Unplaced { .. } => None,
        };
        let open: BTreeMap<_, _> = state.vms.iter().filter_map(placed).collect();
        assert_eq!(open, self.open, "only a report ends a placement");
        let mut used = BTreeSet::new();
        for (vm, record) in &state.vms {
            assert!((1..=GENERATIONS_KEPT).contains(&record.generations.len()));
            assert!(record.generations.contains_key(&record.target));
            let seen = &self.generations[vm];
            assert!(record.generations.keys().all(|number| seen.contains(number)));
            used.extend(record.generations.values().map(|generation| generation.spec));
        }
        assert_eq!(state.specs.keys().copied().collect::<BTreeSet<_>>(), used);
        self.check_members(state);
        assert!(state.events.iter().count() <= EVENTS_KEPT);
        assert!(state.events.iter().is_sorted_by_key(|event| event.revision));
    }
}

/// No command overcommits a host. The exception is a report that a generation runs although it was not allowed to
/// start: the report is believed, and the host gets nothing more. See docs/design/scheduling.md.
fn check_capacity(before: &ClusterState, command: &Command, after: &ClusterState) {
    // A report may even name a generation before it is deployed. It counts from the deployment on.
    let named = |state: &ClusterState, id: &VmId| {
        let vm = state.vms.get(id)?;
        Some(vm.generations.contains_key(&vm.run.generation()?))
    };
    let comes_true = |id| named(before, id) == Some(false) && named(after, id) == Some(true);
    // A report about a generation that may start must respect the limit, even if it causes a rollback.
    let unasked = match command {
        Command::Report { vm, report: VmReport::Running { generation, .. }, .. } => {
            before.vms.get(vm).is_some_and(|record| {
                let wanted = *generation == record.target && record.restart != Restart::Leaves;
                !wanted && record.run.generation() != Some(*generation)
            })
        }
        _ => false,
    };
    let is_fact = unasked || after.vms.keys().any(comes_true);
    for &node in after.nodes.keys() {
        let limit = if is_fact { after } else { before }.usage(node).memory_mib.max(MEMORY_MIB);
        // A VM that leaves because of its new generation does not run that generation here.
        let here = after.vms.values().filter(|vm| vm.run.host() == Some(node) && vm.should_keep_placement());
        let next = here.map(|vm| after.specs[&vm.generations[&vm.target].spec].resources.memory_mib).sum();
        let taken = after.usage(node).memory_mib;
        assert!(taken >= next, "{node} is to run {next} MiB, and {taken} are counted");
        assert!(taken <= limit, "{node} is overcommitted: {taken} MiB");
    }
}

fn unchanged_but_for_the_log(before: &ClusterState, after: &ClusterState) -> bool {
    let mut before = before.clone();
    before.applied = after.applied;
    before.requests = after.requests.clone();
    before == *after
}

/// The state without the report and request counters, which also advance when nothing else changes.
fn without_counters(state: &ClusterState) -> ClusterState {
    let mut state = state.clone();
    state.vms.values_mut().for_each(|vm| (vm.last_report_sequence, vm.desired_state_requests) = (0, 0));
    state
}

/// Two hosts of a cluster that others can join.
fn hosts() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, MEMORY_MIB), (2, MEMORY_MIB)]);
    cluster.ok(Command::Membership(adopt()));
    cluster
}

fn adopt() -> MembershipCommand {
    MembershipCommand::AdoptAuthority { fingerprint: Sha256Hash::of(b"authority") }
}

fn run(ops: &[Op]) {
    let mut cluster = hosts();
    let mut twin = cluster.clone();
    let mut oracle = Oracle::default();
    for node in 1..=2 {
        oracle.daemons.insert(NodeId(node), daemon(node, 1));
        oracle.members.insert(NodeId(node));
    }
    let mut last: Option<(Command, Result<Outcome, Rejection>)> = None;
    for op in ops {
        let before = last.as_ref().map(|(command, _)| command);
        let Some(command) = command(op, &cluster.state, before) else {
            continue;
        };
        let state = cluster.state.clone();
        if let (Op::Duplicate, Some((_, outcome))) = (op, &last) {
            let request = blixard_model::RequestId(u128::from(cluster.index).to_be_bytes());
            assert_eq!(cluster.apply_as(request, command.clone()), *outcome);
            assert_eq!(twin.apply_as(request, command), *outcome);
            assert!(unchanged_but_for_the_log(&state, &cluster.state));
            last = None;
            continue;
        }
        let outcome = cluster.apply(command.clone());
        assert_eq!(outcome, twin.apply(command.clone()));
        match &outcome {
            Ok(accepted) => {
                let same =
                    unchanged_but_for_the_log(&without_counters(&state), &without_counters(&cluster.state));
                // A deployment may leave every VM unchanged.
                let deployed = matches!(accepted, Outcome::Deployed { .. });
                assert!(deployed || same == (*accepted == Outcome::Unchanged), "{command:?}");
                oracle.accepted(&command, accepted, &cluster.state);
            }
            Err(refused) => {
                assert!(unchanged_but_for_the_log(&state, &cluster.state), "{refused}");
            }
        }
        oracle.forget_deleted(&cluster.state);
        oracle.check(&cluster.state);
        check_capacity(&state, &command, &cluster.state);
        last = Some((command, outcome));
    }
    assert_eq!(cluster.state, twin.state);
    let json = serde_json::to_string(&cluster.state).unwrap();
    assert_eq!(json, serde_json::to_string(&twin.state).unwrap());
    assert_eq!(serde_json::from_str::<ClusterState>(&json).unwrap(), cluster.state);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn no_sequence_of_commands_breaks_an_invariant(ops in prop::collection::vec(ops(), 1..120)) {
        run(&ops);
    }
}

fn has_rolled_back(state: &ClusterState) -> bool {
    let newest = state.events.iter().next_back();
    newest.is_some_and(|event| {
        matches!(event.kind, EventKind::Rollback { .. }) && event.revision == state.applied.revision()
    })
}

#[test]
fn generated_sequences_cover_interesting_cases() {
    // The property would prove nothing if the sequences never placed or ended anything.
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let mut reached = BTreeMap::<&str, u32>::new();
    for _ in 0..150 {
        let ops = prop::collection::vec(ops(), 100).new_tree(&mut runner).unwrap().current();
        let mut cluster = hosts();
        for op in &ops {
            let Some(command) = command(op, &cluster.state, None) else { continue };
            let case = match (&command, cluster.apply(command.clone())) {
                (Command::Membership(command), Ok(_)) => match command {
                    MembershipCommand::AdmitNode(_) => "joined",
                    MembershipCommand::ForgetNode { .. } => "went",
                    _ => "other",
                },
                (Command::Place { epoch, .. }, Ok(_)) if epoch.0 > 2 => "placed a third time",
                (Command::Place { .. }, Err(Rejection::InsufficientCapacity { .. })) => "no capacity",
                (Command::Deploy(_), Err(Rejection::NoPlace { .. })) => "no capacity to grow",
                (Command::Place { .. }, Err(Rejection::StillPlaced { .. })) => "still placed",
                (Command::Report { .. }, Err(Rejection::StaleSession { .. })) => "stale",
                (Command::OpenSession { .. }, Ok(Outcome::Changed { .. })) => "new daemon",
                (Command::DeleteVm { .. }, Ok(_)) => "deleted",
                (Command::Report { .. }, Ok(_)) if has_rolled_back(&cluster.state) => "returned",
                _ => "other",
            };
            *reached.entry(case).or_default() += 1;
        }
    }
    assert_eq!(reached.len(), 11, "{reached:?}");
    assert!(reached.values().all(|count| *count >= 5), "{reached:?}");
}
