//! A replicated state machine of registers that also records every applied entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_core::ports::consensus::{ApplyHalt, Checkpoint, ReplicatedMachine, RestoreError};
use blixard_model::{LogPosition, NodeId};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::invariants::InvariantChecker;

/// Sets a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Set {
    pub register: u64,
    pub value: u64,
}

/// The replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    registers: BTreeMap<u64, u64>,
    /// Index, term and value of every entry.
    entries: Vec<(u64, u64, u64)>,
}

impl State {
    /// Whether this value was ever written.
    pub fn has(&self, value: u64) -> bool {
        self.entries.iter().any(|entry| entry.2 == value)
    }

    /// Returns the number of writes.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// One node's state machine. It is recreated at every start.
#[derive(Debug)]
pub struct Registers {
    node: NodeId,
    invariants: InvariantChecker,
    state: Mutex<State>,
}

impl Registers {
    pub fn new(node: NodeId, invariants: InvariantChecker) -> Arc<Self> {
        Arc::new(Self { node, invariants, state: Mutex::default() })
    }

    pub fn get(&self, register: u64) -> Option<u64> {
        self.lock().registers.get(&register).copied()
    }

    pub fn state(&self) -> State {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl ReplicatedMachine for Registers {
    fn apply(&self, position: LogPosition, command: &[u8]) -> Result<Vec<u8>, ApplyHalt> {
        let set: Set = serde_json::from_slice(command)
            .map_err(|error| ApplyHalt { position, reason: error.to_string() })?;
        let mut state = self.lock();
        let last = state.entries.last().map_or(0, |entry| entry.0);
        self.invariants.applied(self.node, last, position, set.value);
        state.registers.insert(set.register, set.value);
        state.entries.push((position.index, position.term, set.value));
        Ok(Vec::new())
    }

    fn checkpoint(&self) -> Checkpoint {
        let state = self.state();
        Box::new(move || serde_json::to_vec(&state).unwrap_or_default())
    }

    fn restore(&self, checkpoint: &[u8]) -> Result<(), RestoreError> {
        let state: State =
            serde_json::from_slice(checkpoint).map_err(|error| RestoreError { reason: error.to_string() })?;
        self.invariants.restored(self.node, &state.entries);
        *self.lock() = state;
        Ok(())
    }
}
