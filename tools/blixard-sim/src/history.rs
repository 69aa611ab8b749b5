//! A history of client operations on registers.
//!
//! It records the order in which operations begin and end. All nodes run in one thread, so a counter serves as a global
//! clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub action: Action,
    /// When the request was sent.
    pub begun: u64,
    /// When the response arrived. `None` if it never did, so the operation may take effect at any later time.
    pub ended: Option<u64>,
}

/// An operation on a register. Every written value is unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Write(u64),
    /// The value that was read, or `None` if the register was never written.
    Read(Option<u64>),
}

/// Clones share the same history.
#[derive(Debug, Clone, Default)]
pub struct History(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    now: u64,
    registers: BTreeMap<u64, Vec<Operation>>,
}

/// A write in progress.
#[derive(Debug)]
pub struct Begun {
    register: u64,
    at: usize,
}

impl History {
    /// Advances the logical clock and returns its value.
    pub fn now(&self) -> u64 {
        let mut inner = self.lock();
        inner.now += 1;
        inner.now
    }

    /// Records the start of a write.
    pub fn begin(&self, register: u64, value: u64) -> Begun {
        let begun = self.now();
        let mut inner = self.lock();
        let operations = inner.registers.entry(register).or_default();
        operations.push(Operation { action: Action::Write(value), begun, ended: None });
        Begun { register, at: operations.len() - 1 }
    }

    /// Records that the write was acknowledged.
    pub fn acknowledge(&self, write: &Begun) {
        let now = self.now();
        let mut inner = self.lock();
        let operations = inner.registers.get_mut(&write.register);
        if let Some(operation) = operations.and_then(|operations| operations.get_mut(write.at)) {
            operation.ended = Some(now);
        }
    }

    /// Records a completed read.
    pub fn read(&self, register: u64, found: Option<u64>, begun: u64) {
        let ended = Some(self.now());
        let operation = Operation { action: Action::Read(found), begun, ended };
        self.lock().registers.entry(register).or_default().push(operation);
    }

    /// The operations on each register.
    pub fn registers(&self) -> BTreeMap<u64, Vec<Operation>> {
        self.lock().registers.clone()
    }

    /// The values whose writes were acknowledged.
    pub fn acknowledged(&self) -> Vec<u64> {
        let written = |operation: &Operation| match operation.action {
            Action::Write(value) if operation.ended.is_some() => Some(value),
            _ => None,
        };
        self.lock().registers.values().flatten().filter_map(written).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}
