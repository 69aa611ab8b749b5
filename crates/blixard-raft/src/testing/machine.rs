//! A state machine that records every command.

use std::sync::Arc;

use blixard_core::ports::consensus::{ApplyHalt, Checkpoint, ReplicatedMachine, RestoreError};
use blixard_model::LogPosition;
use parking_lot::Mutex;

/// Records commands. The outcome of a command is its sequence number and its bytes.
#[derive(Debug, Default)]
pub(crate) struct Recorder(Mutex<Vec<Vec<u8>>>);

impl Recorder {
    /// A command that this state machine cannot apply.
    pub(crate) const UNKNOWN: &[u8] = b"from a newer version";
    /// A command that makes the test state machine panic.
    pub(crate) const BUG: &[u8] = b"a bug";

    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    pub(crate) fn commands(&self) -> Vec<Vec<u8>> {
        self.0.lock().clone()
    }
}

impl ReplicatedMachine for Recorder {
    fn apply(&self, position: LogPosition, command: &[u8]) -> Result<Vec<u8>, ApplyHalt> {
        assert_ne!(command, Self::BUG);
        if command == Self::UNKNOWN {
            return Err(ApplyHalt { position, reason: "unknown command".to_owned() });
        }
        let mut commands = self.0.lock();
        commands.push(command.to_vec());
        Ok([format!("{}:", commands.len()).as_bytes(), command].concat())
    }

    fn checkpoint(&self) -> Checkpoint {
        let captured = self.commands();
        Box::new(move || serde_json::to_vec(&captured).unwrap())
    }

    fn restore(&self, checkpoint: &[u8]) -> Result<(), RestoreError> {
        let commands =
            serde_json::from_slice(checkpoint).map_err(|error| RestoreError { reason: error.to_string() })?;
        *self.0.lock() = commands;
        Ok(())
    }
}
