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
    Deliver {
        to: usize,
        message: Message,
    },
    /// The next step of the daemon with this serial.
    Daemon {
        node: usize,
        daemon: u64,
        step: Step,
    },
    /// The service manager executes an order.
    Systemd {
        node: usize,
        boot: u64,
        order: Order,
    },
    /// The lease watchdog's deadline may have passed.
    Lapse {
        node: usize,
        boot: u64,
        era: u64,
    },
    /// A process exits.
    Death {
        node: usize,
        boot: u64,
        vm: VmId,
        serial: u64,
    },
    /// A machine resumes after a suspend.
    Resume,
    /// A machine is suspended briefly.
    Suspend {
        node: usize,
    },
    /// The operator powers a machine off.
    PowerOff {
        node: usize,
    },
    Boot {
        node: usize,
    },
    StartDaemon {
        node: usize,
        boot: u64,
    },
    /// A partition ends.
    Reconnect {
        from: usize,
        to: usize,
    },
    /// A fault or an operator command is injected.
    Fault,
}

#[derive(Debug, Clone)]
pub(super) enum Message {
    Raft {
        lineage: u64,
        from: usize,
        message: RaftMessage,
    },
    Heartbeat(Rc<Heartbeat>),
    Grant {
        from: usize,
        daemon: DaemonId,
        grant: Rc<Grant>,
    },
    Propose(Rc<Envelope>),
    Pushed(Rc<AssignmentSet>),
    /// Another daemon has permanently taken over this daemon's session, so it must exit.
    Replaced {
        daemon: DaemonId,
    },
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    RaftTick,
    ElectionTimeout {
        armed: u64,
    },
    LeaderTick,
    HeartbeatTimer,
    AgentTimer,
    /// The daemon was stopped on purpose and exits. The next one starts after this many microseconds.
    Exit {
        down: u64,
    },
    /// Sends a heartbeat that was built earlier.
    SendHeartbeat(Rc<Heartbeat>),
    /// The quorum round for a heartbeat has finished. `stamp` is the leadership that received the heartbeat.
    Assemble {
        heartbeat: Rc<Heartbeat>,
        received: BootMillis,
        stamp: LeaderStamp,
    },
    SendGrant {
        node: NodeId,
        daemon: DaemonId,
        grant: Rc<Grant>,
    },
    Propose(Rc<Envelope>),
    /// Sends the deadline to the lease watchdog.
    Feed {
        term: LeaseDeadline,
        lease_ms: u64,
    },
    /// Sends an order to the service manager.
    Order(Order),
    /// The service manager has completed an order.
    Done {
        vm: VmId,
        order: Outcome,
    },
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
