//! Fault profiles: which faults a run injects, how often and for how long.
//!
//! A profile is plain data. A profile and a seed determine a run.

use std::time::Duration;

use Fault::{
    ClockJump, Crash, CrashAll, CutAll, CutOff, Daemon, Exit, Full, HandOver, Heal, Lossy, Members, OneWay,
    PowerCut, Slow, Split, Stop, Storm, SyncsFail,
};

/// Faults for servers, including servers that are also hosts.
const SERVER_FAULTS: &[(Fault, u64)] = &[
    (Crash, 4),
    (PowerCut, 2),
    (SyncsFail, 1),
    (Full, 1),
    (CutOff, 3),
    (OneWay, 3),
    (Slow, 2),
    (Lossy, 2),
    (Heal, 6),
    (HandOver, 2),
];

/// A kind of run.
#[derive(Debug, Clone)]
pub struct FaultProfile {
    /// The name for `cargo xtask sim --profile`.
    pub name: &'static str,
    /// Number of nodes. IDs start at 1.
    pub nodes: u64,
    /// Number of initial voters, which have the lowest IDs.
    pub voters: u64,
    /// Number of nodes, with the highest IDs, that join during the fault phase. The same number of others are then
    /// removed.
    pub spare: u64,
    /// Entries between checkpoints.
    pub checkpoint_every: u64,
    /// Duration of the fault phase.
    pub chaos: Duration,
    /// Minimum and maximum time between faults, in milliseconds.
    pub pause: (u64, u64),
    /// The faults and their relative weights.
    pub faults: Vec<(Fault, u64)>,
    /// What runs on the nodes.
    pub program: Program,
    /// Whether one VM of the workload has replicas, and is updated by rollouts.
    pub has_replicas: bool,
    /// How that group changes.
    pub changes: Changes,
    /// Whether most VMs have volumes, and are moved.
    pub has_moves: bool,
    /// A rule that is broken on purpose.
    pub broken: Option<BrokenRule>,
}

/// The changes that the workload makes to its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changes {
    /// It gets new runners.
    Runners,
    /// It also gets new secrets and labels, and is scaled.
    All,
    /// Like `All`, and the group and one other VM set `update.strategy = "surge"`.
    Surging,
}

/// What runs on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// Raft with a register state machine.
    Registers,
    /// The server code, plus watchers on separate machines.
    Servers,
    /// Like `Servers`, plus leader tasks, host agents and a deployment workload.
    Cluster,
    /// Servers that go through a recovery. The run follows a script instead of injecting faults.
    Recovery,
}

impl Program {
    /// Returns whether nodes run the server code.
    pub(crate) fn serves(self) -> bool {
        self != Self::Registers
    }

    /// Returns whether nodes run VMs.
    pub(crate) fn hosts(self) -> bool {
        self == Self::Cluster
    }
}

/// An injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// One node is cut off from all others.
    CutOff,
    /// The nodes are partitioned into two groups.
    Split,
    /// A link is cut in one direction.
    OneWay,
    /// A link delays messages in one direction.
    Slow,
    /// A link loses messages in one direction.
    Lossy,
    /// All links are restored.
    Heal,
    /// A node crashes, and its disk loses some or all unsynced writes.
    Crash,
    /// All nodes crash at once.
    CrashAll,
    /// A node loses power in the middle of writing.
    PowerCut,
    /// Syncs on a node's disk fail.
    SyncsFail,
    /// A node's disk is full.
    Full,
    /// Leadership is transferred.
    HandOver,
    /// The membership is changed.
    Members,
    /// A node's daemon is killed while its machine keeps running.
    Daemon,
    /// A VM's hypervisor exits.
    Exit,
    /// A burst of writes makes servers drop their older events.
    Storm,
    /// All links are cut, as when a switch reboots.
    CutAll,
    /// A daemon is stopped on purpose. Such a run also pauses failover, and has VMs that outlive their lease.
    Stop,
    /// A server's wall clock is set days or minutes ahead or back, or is corrected.
    ClockJump,
}

/// A rule that is broken on purpose, to verify that the simulation detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokenRule {
    /// The last batch of writes is acknowledged before it is synced.
    AcknowledgesBeforeSync,
    /// A restarted node forgets its vote.
    ForgetsItsVote,
    /// A retried proposal gets a new request ID.
    ForwardsAsNewCalls,
    /// A watcher resumes one revision too late.
    ResumesTooLate,
    /// A leader grants leases without confirming its leadership with a quorum.
    GrantsUnasked,
    /// The host agent sees a VM as stopped before it has stopped.
    StopsTooEarly,
    /// VMs keep running after their lease has expired.
    OutlivesItsLease,
    /// A start does not check the epoch tombstone.
    IgnoresTombstone,
    /// A stopping daemon extends its lease without the leader.
    ExtendsUncommitted,
    /// After a pause of failover, the lease watchdog confirms deadlines that it does not enforce.
    IgnoresResume,
    /// Every VM is treated like one with `onPartition = "replace"`.
    ReplacesEveryVm,
    /// A rollout replaces all replicas at once.
    ExceedsBudget,
    /// A move leaves out the writes since the comparison of its copy.
    SealsStaleCopy,
    /// A node that rejoins takes part in elections from its first entry on.
    CampaignsBeforeAdmission,
    /// A server does not ask its peers whether a recovery has replaced it.
    LeadsWithoutAsking,
}

impl FaultProfile {
    /// Returns whether daemons are stopped on purpose, and failover is paused.
    pub(crate) fn has_planned_outages(&self) -> bool {
        self.faults.iter().any(|&(fault, _)| fault == Stop)
    }

    /// Returns this profile with a rule broken.
    #[must_use]
    pub fn breaking(self, rule: BrokenRule) -> Self {
        Self { broken: Some(rule), ..self }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|profile| profile.name == name)
    }

    pub fn all() -> Vec<Self> {
        vec![
            Self::partitions(),
            Self::crashes(),
            Self::all_killed(),
            Self::disks(),
            Self::members(),
            Self::servers(),
            Self::cluster(),
            Self::renewal(),
            Self::fencing(),
            Self::outages(),
            Self::rollouts(),
            Self::changes(),
            Self::surges(),
            Self::moves(),
            Self::clocks(),
            Self::recovery(1),
            Self::recovery(2),
            Self::recovery(3),
        ]
    }

    /// One server recovers a cluster of one to three voters, and the others rejoin. A single voter has a learner.
    pub fn recovery(voters: u64) -> Self {
        let name = match voters {
            1 => "recovery-1",
            2 => "recovery-2",
            _ => "recovery-3",
        };
        // Without a checkpoint, a node that rejoins receives the log from its first entry.
        let base = Self { checkpoint_every: 100_000, ..Self::three_nodes(name, &[]) };
        Self { nodes: voters.max(2), voters, program: Program::Recovery, ..base }
    }

    fn three_nodes(name: &'static str, faults: &[(Fault, u64)]) -> Self {
        Self {
            name,
            nodes: 3,
            voters: 3,
            spare: 0,
            checkpoint_every: 60,
            chaos: Duration::from_secs(6),
            pause: (80, 600),
            faults: faults.to_vec(),
            program: Program::Registers,
            has_replicas: false,
            changes: Changes::Runners,
            has_moves: false,
            broken: None,
        }
    }

    /// Network faults only. Nodes stay up.
    pub fn partitions() -> Self {
        let faults = [(CutOff, 3), (Split, 2), (OneWay, 4), (Slow, 3), (Lossy, 3), (Heal, 5), (HandOver, 2)];
        Self { nodes: 5, voters: 5, ..Self::three_nodes("partitions", &faults) }
    }

    /// Nodes crash one at a time, with network faults.
    pub fn crashes() -> Self {
        let faults = [
            (Crash, 6),
            (PowerCut, 4),
            (CutOff, 2),
            (OneWay, 2),
            (Slow, 1),
            (Lossy, 1),
            (Heal, 4),
            (HandOver, 1),
        ];
        Self::three_nodes("crashes", &faults)
    }

    /// All nodes crash at once, repeatedly.
    pub fn all_killed() -> Self {
        let faults = [(CrashAll, 5), (Crash, 1), (Slow, 2), (Heal, 2)];
        Self { pause: (200, 900), ..Self::three_nodes("all-killed", &faults) }
    }

    /// Disks fail, fill up and lose power.
    pub fn disks() -> Self {
        let faults = [(SyncsFail, 3), (Full, 3), (PowerCut, 5), (Crash, 2), (CutOff, 1), (Heal, 2)];
        Self { checkpoint_every: 25, ..Self::three_nodes("disks", &faults) }
    }

    /// Servers crash, are partitioned and lose unsynced writes while clients and watchers use them.
    pub fn servers() -> Self {
        let faults = [SERVER_FAULTS, &[(Storm, 1)]].concat();
        Self { program: Program::Servers, ..Self::three_nodes("servers", &faults) }
    }

    /// Machines, daemons and hypervisors die, with network faults, while VMs are deployed, moved and stopped.
    pub fn cluster() -> Self {
        let faults = [SERVER_FAULTS, &[(Daemon, 4), (Exit, 2)]].concat();
        let (chaos, pause) = (Duration::from_secs(18), (100, 1800));
        Self { program: Program::Cluster, chaos, pause, ..Self::three_nodes("cluster", &faults) }
    }

    /// Like `cluster`, while one server joins and another is removed.
    pub fn renewal() -> Self {
        Self { name: "renewal", nodes: 4, spare: 1, ..Self::cluster() }
    }

    /// Hosts, including the leader, are cut off for long enough to be declared lost.
    pub fn fencing() -> Self {
        let faults = vec![(CutOff, 6), (OneWay, 2), (Daemon, 2), (Crash, 1), (HandOver, 1), (Heal, 3)];
        let (chaos, pause) = (Duration::from_secs(20), (500, 5000));
        Self { name: "fencing", chaos, pause, faults, ..Self::cluster() }
    }

    /// Like `fencing`, while daemons are stopped on purpose and failover is paused and resumed.
    pub fn outages() -> Self {
        let faults = vec![(Stop, 5), (CutOff, 5), (CutAll, 1), (Daemon, 1), (Crash, 1), (Heal, 4)];
        Self { name: "outages", faults, ..Self::fencing() }
    }

    /// Like `cluster`, while the replicas of a group are updated one by one.
    pub fn rollouts() -> Self {
        Self { name: "rollouts", has_replicas: true, ..Self::cluster() }
    }

    /// Like `rollouts`, with secrets, labels and `vm scale`.
    pub fn changes() -> Self {
        Self { name: "changes", changes: Changes::All, ..Self::rollouts() }
    }

    /// Like `changes`, with second instances.
    pub fn surges() -> Self {
        Self { name: "surges", changes: Changes::Surging, ..Self::rollouts() }
    }

    /// Like `cluster`, with fewer faults, while VMs move with their volumes and their memory.
    pub fn moves() -> Self {
        Self { name: "moves", has_moves: true, pause: (500, 4000), ..Self::cluster() }
    }

    /// Like `rollouts`, while the servers' wall clocks jump.
    pub fn clocks() -> Self {
        let faults = vec![(ClockJump, 8), (HandOver, 3), (Exit, 3), (Crash, 1), (CutOff, 1), (Heal, 2)];
        Self { name: "clocks", faults, ..Self::rollouts() }
    }

    /// Members are added and removed, with network faults and crashes.
    pub fn members() -> Self {
        let faults = [(Members, 6), (HandOver, 2), (Crash, 2), (CutOff, 2), (OneWay, 1), (Heal, 5)];
        Self { nodes: 5, checkpoint_every: 30, ..Self::three_nodes("members", &faults) }
    }
}
