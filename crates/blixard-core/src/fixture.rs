//! Test fixtures: short constructors for VMs, hosts and commands.

use blixard_model::definition::{
    Constraint, ConstraintOperator, OnPartition, Share, ShareProtocol, Volume, VolumeKind,
};
use blixard_model::{
    ClosureRef, ClusterId, DaemonId, Definition, DeploymentId, Epoch, GenerationNumber, Incarnation,
    LogPosition, Manifest, NodeId, PathRecord, RequestId, Sha256Hash, StorePath, VmId,
};

use crate::access::state::Policy;
use crate::cluster::state::version::SUPPORTED_VERSIONS;
use crate::fencing::assignment::{Attachment, Intent, RunIntent, assignments_of};
use crate::model::command::{
    AccessCommand, Command, Deploy, DeployRollout, Envelope, FenceCommand, Outcome, PlacementCommand,
    TakeOver, VmDefinition, VolumeCommand,
};
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Desired, Eligibility, Files, HealthStatus, HostPolicy, LeaderStamp, NodeFacts, Principal,
    Role, VmReport,
};
use crate::ports::units::{ObservedUnit, UnitState};
use crate::scheduler::{PlacementDecision, StandbyChange};
use crate::time::UnixMillis;

/// The default Nix platform of test hosts and test VMs.
pub(crate) const SYSTEM: &str = "x86_64-linux";
/// The flake that test VMs come from by default.
pub(crate) const SOURCE: &str = "git+https://example.org/machines";

pub(crate) fn vm(text: &str) -> VmId {
    text.parse().unwrap()
}

pub(crate) fn store_path(name: &str) -> StorePath {
    format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-{name}").parse().unwrap()
}

/// A test Nix closure with a single store path, which differs for each name.
pub(crate) fn closure(name: &str) -> ClosureRef {
    let path = store_path(name);
    let record = PathRecord {
        path: path.clone(),
        nar_hash: Sha256Hash::of(name.as_bytes()),
        nar_size: 1,
        references: [].into(),
    };
    Manifest::new(path, vec![record]).unwrap().closure_ref().unwrap()
}

/// A spec with one vCPU that uses exactly this much host memory.
pub(crate) fn spec(memory_mib: u64) -> Definition {
    let mut spec = Definition::minimal(1, memory_mib);
    spec.resources.overhead_mib = 0;
    spec
}

/// A spec whose VM keeps running when its host loses the lease.
pub(crate) fn keep_spec(memory_mib: u64) -> Definition {
    let mut spec = spec(memory_mib);
    spec.placement.on_partition = OnPartition::Keep;
    spec
}

pub(crate) fn constraint(label: &str, operator: ConstraintOperator, values: &[&str]) -> Constraint {
    let values = values.iter().map(|value| (*value).to_owned()).collect();
    Constraint { label: label.to_owned(), operator, values }
}

/// The order to run a generation with the closure `a`, without volumes or a network.
pub(crate) fn run_intent(generation: u64, spec: Definition) -> RunIntent {
    RunIntent {
        continues: None,
        expectations: None,
        generation: GenerationNumber(generation),
        closure: closure("a"),
        spec,
        orders: blixard_model::StartOrders::default(),
        sources: Vec::new(),
        volumes: [].into(),
        network: Attachment::None,
    }
}

/// The unit of `web`, with the process 100.
pub(crate) fn observed_unit(epoch: u64, generation: u64, state: UnitState) -> ObservedUnit {
    ObservedUnit {
        vm: vm("web"),
        epoch: Some(Epoch(epoch)),
        generation: Some(GenerationNumber(generation)),
        state,
        last_exit: None,
        restarts: 0,
        main_pid: Some(100),
        environment: [].into(),
    }
}

pub(crate) fn facts(memory_mib: u64) -> NodeFacts {
    NodeFacts {
        cpus: 4,
        memory_mib,
        system: SYSTEM.to_owned(),
        kvm: true,
        kernel: "6.12".to_owned(),
        version: "0.1.0".to_owned(),
        disk_mib: None,
        hypervisors: [].into(),
        nix_version: String::new(),
        policy: HostPolicy::default(),
        shared: [].into(),
        machine_version: SUPPORTED_VERSIONS.newest,
        restart_lease_ms: 0,
        cpu: "cpu".to_owned(),
        has_ceph: false,
    }
}

/// The daemon ID that a test node has after its `start`-th start.
pub(crate) fn daemon(node: u64, start: u64) -> DaemonId {
    DaemonId((u128::from(node) << 64 | u128::from(start)).to_be_bytes())
}

/// The result of any phase of a move between hosts whose copies of the closure are equal.
pub(crate) fn equal_closure() -> crate::model::command::PhaseResult {
    crate::model::command::PhaseResult {
        closure_digest: Some(Sha256Hash::of(b"equal")),
        ..Default::default()
    }
}

pub(crate) fn definition(name: &str, runner: &str, spec: Definition) -> VmDefinition {
    VmDefinition {
        vm: vm(name),
        drv: store_path(&format!("{runner}.drv")),
        system: SYSTEM.to_owned(),
        closure: closure(runner),
        spec,
    }
}

pub(crate) fn deploy(vms: Vec<VmDefinition>) -> Command {
    Command::Deploy(Deploy {
        deployment: DeploymentId([7; 16]),
        source: SOURCE.parse().unwrap(),
        named: None,
        take_over: TakeOver::Refuse,
        vms,
        builder: None,
        base_revision: None,
        rollout: DeployRollout::default(),
    })
}

/// Deploys a group with this many replicas, and the default settings otherwise.
pub(crate) fn deploy_replicas(name: &str, count: u32, runner: &str, spec: &Definition) -> Command {
    let replicas = (0..count).map(|index| definition(&format!("{name}-{index}"), runner, spec.clone()));
    let mut command = deploy(replicas.collect());
    if let Command::Deploy(deploy) = &mut command {
        deploy.rollout.settings.entry(vm(name)).or_default().replicas = Some(count);
    }
    command
}

pub(crate) fn place(name: &str, node: u64, epoch: u64) -> Command {
    Command::Place { vm: vm(name), node: NodeId(node), epoch: Epoch(epoch) }
}

/// Builds the command with which a node's first daemon reports a VM's status.
pub(crate) fn report(node: u64, name: &str, epoch: u64, report: VmReport) -> Command {
    report_of(node, daemon(node, 1), name, epoch, report)
}

pub(crate) fn report_of(node: u64, daemon: DaemonId, name: &str, epoch: u64, report: VmReport) -> Command {
    Command::Report {
        node: NodeId(node),
        daemon,
        sequence: next(),
        vm: vm(name),
        epoch: Epoch(epoch),
        report,
    }
}

/// The next sequence number for a host's VM report in this test.
fn next() -> u64 {
    thread_local!(static SENT: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });
    SENT.with(|sent| {
        sent.set(sent.get() + 1);
        sent.get()
    })
}

pub(crate) fn starting(generation: u64) -> VmReport {
    VmReport::Starting { generation: GenerationNumber(generation) }
}

/// Builds the command that sets or clears a VM's standby host, which prefetches the VM's closure for failover.
pub(crate) fn standby(name: &str, epoch: u64, node: Option<u64>) -> Command {
    let vm = vm(name);
    let epoch = Epoch(epoch);
    let node = node.map(NodeId);
    Command::Placement(PlacementCommand::SetStandby { vm, epoch, node })
}

pub(crate) fn copied(generation: u64, last_error: Option<&str>) -> VmReport {
    VmReport::Prefetched {
        generation: GenerationNumber(generation),
        last_error: last_error.map(str::to_owned),
    }
}

pub(crate) fn running(generation: u64, health: HealthStatus) -> VmReport {
    VmReport::Running { generation: GenerationNumber(generation), health }
}

pub(crate) fn failed(generation: u64, reason: &str) -> VmReport {
    VmReport::Failed { generation: GenerationNumber(generation), reason: reason.into() }
}

pub(crate) fn desired(name: &str, desired: Desired) -> Command {
    Command::SetDesired { vm: vm(name), desired }
}

pub(crate) fn delete(name: &str) -> Command {
    Command::DeleteVm { vm: vm(name), files: Files::Keep, source: None, base_revision: None }
}

pub(crate) fn discard(name: &str) -> Command {
    Command::DeleteVm { vm: vm(name), files: Files::Discard, source: None, base_revision: None }
}

pub(crate) fn volume(name: &str, size_mib: u64, kind: VolumeKind) -> Volume {
    let image = format!("{name}.img");
    Volume { kind, ..Volume::new(name, &image, size_mib) }
}

/// A host directory that is shared with the guest, with write access.
pub(crate) fn share(source: &str, protocol: ShareProtocol) -> Share {
    let socket = (protocol == ShareProtocol::Virtiofs).then(|| "share.sock".to_owned());
    Share { socket, ..Share::new("share", source, protocol) }
}

pub(crate) fn delete_volume(volume: &str) -> Command {
    Command::Volume(VolumeCommand::Delete { volume: volume.parse().unwrap(), instance: None })
}

pub(crate) fn forget_volumes(name: &str, volume: Option<&str>) -> Command {
    let volume = volume.map(|name| name.parse().unwrap());
    Command::Volume(VolumeCommand::Forget { vm: vm(name), volume })
}

/// Builds the command with which a node's first daemon reports that it has deleted a volume.
pub(crate) fn volume_gone(node: u64, name: &str, volume: &str, instance: u64) -> Command {
    report(node, name, instance, VmReport::VolumeGone { volume: volume.parse().unwrap() })
}

const AUTHORITY: LeaderStamp = LeaderStamp { incarnation: Incarnation(1), term: 1 };

/// Builds the command with which the leader declares a host lost.
pub(crate) fn lost(node: u64) -> Command {
    Command::Fence(FenceCommand::NodeLost { node: NodeId(node), stamp: AUTHORITY })
}

/// Builds the command that marks a lost host as reachable again.
pub(crate) fn back(node: u64) -> Command {
    Command::Fence(FenceCommand::NodeBack { node: NodeId(node), stamp: AUTHORITY })
}

pub(crate) fn set_eligibility(node: u64, eligibility: Eligibility) -> Command {
    Command::Fence(FenceCommand::SetEligibility { node: NodeId(node), eligibility })
}

pub(crate) fn begin_incarnation(number: u64, survivor: Option<u64>) -> Command {
    Command::Fence(FenceCommand::BeginIncarnation {
        incarnation: Incarnation(number),
        survivor: survivor.map(NodeId),
    })
}

/// Builds the command that applies the policy with this JSON.
pub(crate) fn policy(json: &str) -> Command {
    Command::Access(AccessCommand::ApplyPolicy { policy: Box::new(Policy::parse(json).unwrap()) })
}

pub(crate) fn restart(name: &str) -> Command {
    Command::RestartVm { vm: vm(name) }
}

pub(crate) fn register(node: u64, roles: &[Role]) -> Command {
    Command::RegisterNode {
        node: NodeId(node),
        name: format!("n{node}").parse().unwrap(),
        roles: roles.iter().copied().collect(),
    }
}

pub(crate) fn session(node: u64, start: u64, facts: NodeFacts) -> Command {
    Command::OpenSession {
        node: NodeId(node),
        daemon: daemon(node, start),
        boot: "boot".to_owned(),
        facts: Box::new(facts),
    }
}

/// A cluster state for tests, without a real Raft log. Each command gets the next log position and a unique request ID.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cluster {
    pub(crate) state: ClusterState,
    pub(crate) index: u64,
    /// The number of elections since the first term.
    pub(crate) elections: u64,
    /// The timestamp that the next test commands get.
    pub(crate) at: UnixMillis,
    /// The caller that the next test commands are attributed to.
    pub(crate) by: Option<Principal>,
}

impl Cluster {
    /// An initialised cluster without nodes.
    pub(crate) fn at_version(machine_version: blixard_model::StateMachineVersion) -> Self {
        let mut cluster = Self::default();
        cluster.ok(Command::InitCluster { cluster: ClusterId([1; 16]), machine_version });
        cluster
    }

    /// Creates an initialised test cluster with these hosts (ID and memory), each with a connected daemon.
    pub(crate) fn with_hosts(hosts: &[(u64, u64)]) -> Self {
        let mut cluster = Self::at_version(SUPPORTED_VERSIONS.newest);
        for &(node, memory_mib) in hosts {
            cluster.ok(register(node, &[Role::Host]));
            cluster.ok(session(node, 1, facts(memory_mib)));
        }
        cluster.arm();
        cluster
    }

    /// Registers a host, and opens the session of its first daemon.
    pub(crate) fn add_host(&mut self, node: u64, facts: NodeFacts) {
        self.ok(register(node, &[Role::Host]));
        self.ok(session(node, 1, facts));
    }

    /// Confirms for every host that it enforces its lease, if the cluster requires leases.
    pub(crate) fn arm(&mut self) {
        let Some(held) = self.state.fencing.since else { return };
        let open: Vec<_> = self.state.unfenced().collect();
        for node in open {
            let Some(daemon) = self.state.nodes[&node].session.as_ref().map(|open| open.daemon) else {
                continue;
            };
            self.ok(Command::Fence(FenceCommand::FenceArmed { node, daemon, held }));
        }
    }

    pub(crate) fn apply(&mut self, command: Command) -> Result<Outcome, Rejection> {
        let request = RequestId(u128::from(self.index + 1).to_be_bytes());
        self.apply_as(request, command)
    }

    pub(crate) fn apply_as(&mut self, request: RequestId, command: Command) -> Result<Outcome, Rejection> {
        self.index += 1;
        let position = LogPosition { term: 1 + self.elections, index: self.index };
        let envelope = Envelope { request, at: self.at, by: self.by, command };
        self.state.apply(&envelope, position)
    }

    /// Applies a command to the test cluster, and panics if it is rejected.
    #[track_caller]
    pub(crate) fn ok(&mut self, command: Command) -> Outcome {
        self.apply(command).unwrap_or_else(|refused| panic!("refused: {refused}"))
    }

    /// Sets a VM's standby host, and then applies that host's report that it prefetched the VM's closure, or failed to.
    pub(crate) fn copy(&mut self, change: &StandbyChange, last_error: Option<&str>) {
        let StandbyChange { vm, epoch, node } = change.clone();
        self.ok(Command::Placement(PlacementCommand::SetStandby { vm: vm.clone(), epoch, node }));
        let standby = self.state.vms[&vm].standbys.next.clone().unwrap();
        let name = self.state.instance_name(&vm).to_string();
        let target = self.state.vms[&vm].target.0;
        self.ok(report(standby.node.0, &name, standby.epoch.0, copied(target, last_error)));
    }

    /// Deploys one test VM with this spec. `runner` names the VM's closure.
    #[track_caller]
    pub(crate) fn deploy(&mut self, name: &str, runner: &str, spec: Definition) -> Outcome {
        self.ok(deploy(vec![definition(name, runner, spec)]))
    }

    /// Places a VM, and reports its first generation as healthy.
    #[track_caller]
    pub(crate) fn start_on(&mut self, name: &str, node: u64, epoch: u64) {
        self.ok(place(name, node, epoch));
        self.ok(report(node, name, epoch, running(1, HealthStatus::Healthy)));
    }

    /// Deploys a new VM with the closure `a`, and brings it up on this host.
    #[track_caller]
    pub(crate) fn deploy_running(&mut self, name: &str, node: u64, spec: Definition) {
        self.deploy(name, "a", spec);
        self.start_on(name, node, 1);
    }

    /// Applies the placements of a plan.
    #[track_caller]
    pub(crate) fn place_all(&mut self, placements: Vec<PlacementDecision>) {
        for PlacementDecision { vm, node, epoch } in placements {
            self.ok(Command::Place { vm, node, epoch });
        }
    }

    /// The order with which a host must run a VM.
    #[track_caller]
    pub(crate) fn assigned_run(&self, name: &str, node: u64) -> RunIntent {
        let assignment = assignments_of(&self.state, NodeId(node)).assignments.remove(&vm(name));
        let Intent::Run(run) = assignment.unwrap().intent else { panic!("{name} must not run") };
        *run
    }

    #[track_caller]
    pub(crate) fn vm(&self, name: &str) -> &crate::model::Vm {
        &self.state.vms[&vm(name)]
    }
}
