//! Events and messages of the model.

use std::rc::Rc;

use blixard_model::{DaemonId, Epoch, NodeId, VmId};

use super::raft::RaftMessage;
use crate::fencing::assignment::AssignmentSet;
use crate::fencing::grant::{Grant, Heartbeat, LeaseDeadline};
use crate::model::LeaderStamp;
use crate::model::command::Envelope;
use crate::time::BootMillis;

#[derive(Debug, Clone)]
pub(super) enum Event {
    /// A message arrives at a machine.
    Deliver { to: usize, message: Message },
    /// The next step of the daemon with this serial.
    Daemon { node: usize, daemon: u64, step: Step },
    /// The service manager executes an order.
    Systemd { node: usize, boot: u64, order: Order },
    /// The lease watchdog's deadline may have passed.
    Lapse { node: usize, boot: u64, era: u64 },
    /// A process exits.
    Death { node: usize, boot: u64, vm: VmId, serial: u64 },
    /// A machine resumes after a suspend.
    Resume,
    /// A machine is suspended briefly.
    Suspend { node: usize },
    /// The operator powers a machine off.
    PowerOff { node: usize },
    /// A machine that is down comes up.
    Boot { node: usize },
    /// The daemon starts, unless the machine has rebooted since.
    StartDaemon { node: usize, boot: u64 },
    /// A partition ends.
    Reconnect { from: usize, to: usize },
    /// A fault or an operator command is injected.
    Fault,
}

#[derive(Debug, Clone)]
pub(super) enum Message {
    /// Only servers of the same lineage, which each restore raises, accept it.
    Raft { lineage: u64, from: usize, message: RaftMessage },
    /// A server that does not lead forwards it.
    Heartbeat(Rc<Heartbeat>),
    /// The reply to a heartbeat of this daemon.
    Grant { from: usize, daemon: DaemonId, grant: Rc<Grant> },
    /// A command for the log of the leader.
    Propose(Rc<Envelope>),
    /// Assignments without a heartbeat, only with `Flaw::Pushed`.
    Pushed(Rc<AssignmentSet>),
    /// Another daemon has permanently taken over this daemon's session, so it must exit.
    Replaced { daemon: DaemonId },
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    /// A leader repeats its entries and its quorum round.
    RaftTick,
    /// Starts an election, unless the timer was reset since.
    ElectionTimeout { armed: u64 },
    /// A leader proposes its duties and placements.
    LeaderTick,
    /// Builds the next heartbeat.
    HeartbeatTimer,
    /// Reconciles the processes with the assignments.
    AgentTimer,
    /// The daemon was stopped on purpose and exits. The next one starts after this many microseconds.
    Exit { down: u64 },
    /// Sends a heartbeat that was built earlier.
    SendHeartbeat(Rc<Heartbeat>),
    /// The quorum round for a heartbeat has finished. `stamp` is the leadership that received the heartbeat.
    Assemble { heartbeat: Rc<Heartbeat>, received: BootMillis, stamp: LeaderStamp },
    /// Sends a grant that was built earlier.
    SendGrant { node: NodeId, daemon: DaemonId, grant: Rc<Grant> },
    /// A command for the log of the leader.
    Propose(Rc<Envelope>),
    /// Sends the deadline to the lease watchdog.
    Feed { term: LeaseDeadline, lease_ms: u64 },
    /// Sends an order to the service manager.
    Order(Order),
    /// The service manager has completed an order.
    Done { vm: VmId, order: Outcome },
}

#[derive(Debug, Clone)]
pub(super) enum Outcome {
    Started(Epoch),
    NotStarted,
    Gone(Epoch),
}

#[derive(Debug, Clone)]
pub(super) enum Order {
    Start { vm: VmId, epoch: Epoch, era: Option<u64>, daemon: u64, is_reserved: bool },
    Activate { vm: VmId, epoch: Epoch, daemon: u64 },
    Stop { vm: VmId, epoch: Epoch, daemon: u64 },
}
