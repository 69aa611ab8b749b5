//! A simulated machine: its clock, processes, lease watchdog and disk.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Epoch, OperationId, VmId};

use super::agent::Agent;
use super::raft::{Disk, Raft};
use super::server::Leading;
use crate::time::BootMillis;

/// The clock of one boot. True time is in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct MachineClock {
    booted: u64,
    /// The reading at boot, in milliseconds.
    base: u64,
    /// In parts per million: 990,000 is 1 % slow.
    rate: u64,
    /// Total time that the clock was stopped. Nonzero only with `Flaw::Monotonic`.
    still: u64,
}

impl MachineClock {
    pub(super) fn new(booted: u64, base: u64, rate: u64) -> Self {
        Self { booted, base, rate, still: 0 }
    }

    pub(super) fn at(&self, now: u64) -> BootMillis {
        let true_us = u128::from(now - self.booted - self.still);
        BootMillis(self.base + u64::try_from(true_us * u128::from(self.rate) / 1_000_000_000).unwrap())
    }

    /// The true instant at which the clock shows `shown`, if it does not stop again.
    pub(super) fn when(&self, shown: BootMillis) -> u64 {
        let ms = u128::from(shown.0.saturating_sub(self.base));
        let us = (ms * 1_000_000_000).div_ceil(u128::from(self.rate));
        self.booted + self.still + u64::try_from(us).unwrap()
    }

    pub(super) fn stand_still(&mut self, us: u64) {
        self.still += us;
    }
}

/// The lease watchdog. It kills all fenced VMs at its deadline, if it has one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Watchdog {
    pub(super) era: u64,
    pub(super) deadline: Option<BootMillis>,
    /// The latest daemon that has sent a numbered order.
    pub(super) daemon: Option<u64>,
}

/// A VM's process.
#[derive(Debug, Clone, Copy)]
pub(super) struct Process {
    pub(super) epoch: Epoch,
    pub(super) serial: u64,
    pub(super) dies_at: Option<u64>,
    pub(super) guest: Guest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Guest {
    Executes,
    /// The target of a move waits for the grant of its epoch.
    Reserved,
    /// The source of this move has paused it.
    Sealed(OperationId),
}

/// The daemon: server and host agent in one process.
#[derive(Debug)]
pub(super) struct Daemon {
    pub(super) serial: u64,
    pub(super) paused_until: u64,
    pub(super) raft: Raft,
    pub(super) leading: Option<Leading>,
    /// Entries that it appends are not delivered before this instant.
    pub(super) entries_wait_until: u64,
    pub(super) agent: Agent,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) up: bool,
    pub(super) boot: u64,
    pub(super) clock: MachineClock,
    pub(super) suspended_until: u64,
    pub(super) disk: Disk,
    pub(super) daemon: Option<Daemon>,
    pub(super) watchdog: Option<Watchdog>,
    /// Whether units that were started without a lease are bound to it by now.
    pub(super) bound: bool,
    /// Epoch tombstones: the newest ended epoch of each VM. No start at that epoch or an older one executes.
    pub(super) over: BTreeMap<VmId, Epoch>,
    pub(super) processes: BTreeMap<VmId, Process>,
    /// The epochs that were started outside the reach of the lease watchdog.
    pub(super) unfenced: BTreeSet<(VmId, Epoch)>,
}

impl Watchdog {
    pub(super) fn holds(&self, now: BootMillis) -> bool {
        self.deadline.is_none_or(|deadline| now < deadline)
    }
}

impl Machine {
    /// Whether this epoch of the VM has ended here.
    pub(super) fn is_over(&self, vm: &VmId, epoch: Epoch) -> bool {
        self.over.get(vm).is_some_and(|&over| epoch <= over)
    }

    /// Whether the VM executes here at `now`.
    pub(super) fn executes(&self, vm: &VmId, now: u64) -> bool {
        let alive =
            |process: &Process| process.guest == Guest::Executes && process.dies_at.is_none_or(|at| at > now);
        self.up && self.suspended_until <= now && self.processes.get(vm).is_some_and(alive)
    }
}
