//! Checks for the end of a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_core::ports::consensus::Consensus as _;
use blixard_model::NodeId;
use blixard_server::StateStore;

use crate::invariants::Violation;
use crate::shared::{Machine, Shared};
use crate::{linear, log_corruption};

/// Returns whether all nodes are up and have applied the leader's whole log.
pub(super) fn agree(shared: &Shared) -> bool {
    let up = shared.up();
    let raft_statuses: Vec<_> = up.iter().map(|(_, node, _)| node.raft_status()).collect();
    let Some(leader) = raft_statuses.iter().find(|raft_status| raft_status.leads()) else { return false };
    let last = leader.last_log;
    up.len() == shared.remaining().len()
        && raft_statuses.iter().all(|raft_status| raft_status.applied == last && raft_status.last_log == last)
}

/// Checks for lost writes, diverged states or logs, and reads that are not linearizable.
pub(super) fn at_the_end(shared: &Shared) {
    registers(shared);
    servers(shared);
    logs(shared);
    for (register, operations) in shared.history.registers() {
        if let Err(why) = linear::check(&operations) {
            shared.invariants.violate(Violation::NotLinearizable { register, why });
        }
    }
}

/// Returns the replicas of the running servers. Empty for the register program.
pub(super) fn state_stores(shared: &Shared) -> Vec<(NodeId, Arc<StateStore>)> {
    let state_store = |(id, _, machine)| match machine {
        Machine::Server(state_store) => Some((id, state_store)),
        Machine::Registers(_) => None,
    };
    shared.up().into_iter().filter_map(state_store).collect()
}

/// Returns whether the watchers have received every event.
pub(super) fn watchers_caught_up(shared: &Shared) -> bool {
    let applied =
        |(_, state_store): &(_, Arc<StateStore>)| state_store.read(|state| state.applied.revision());
    state_stores(shared).iter().map(applied).max().is_none_or(|newest| shared.received.all_up_to(newest))
}

fn servers(shared: &Shared) {
    let replicas = state_stores(shared);
    let written = shared.event_history.values_written().map(|mut values| {
        values.sort_unstable();
        values
    });
    if let Some(((id, _), written)) = replicas.first().zip(written) {
        for value in shared.history.acknowledged() {
            if written.binary_search(&value).is_err() {
                shared.invariants.violate(Violation::Lost { node: *id, value });
            }
        }
        for pair in written.windows(2) {
            if let [one, other] = pair
                && one == other
            {
                shared.invariants.violate(Violation::Twice { node: *id, value: *one });
            }
        }
    }
    for violation in shared.received.check(&shared.event_history) {
        shared.invariants.violate(violation);
    }
    if let Some(((one, first), others)) = replicas.split_first() {
        for (other, state_store) in others {
            if state_store.digest_now() != first.digest_now() {
                shared.invariants.violate(Violation::StatesDiffer { nodes: [*one, *other] });
            }
        }
    }
}

fn registers(shared: &Shared) {
    let state = |(id, _, machine)| match machine {
        Machine::Registers(registers) => Some((id, registers.state())),
        Machine::Server(_) => None,
    };
    let states: Vec<_> = shared.up().into_iter().filter_map(state).collect();
    for (id, state) in &states {
        for value in shared.history.acknowledged() {
            if !state.has(value) {
                shared.invariants.violate(Violation::Lost { node: *id, value });
            }
        }
    }
    if let Some(((one, first), others)) = states.split_first() {
        for (other, state) in others {
            if state != first {
                shared.invariants.violate(Violation::StatesDiffer { nodes: [*one, *other] });
            }
        }
    }
}

/// Returns whether all logs on disk match. A node may apply a committed entry before its own disk has written it.
pub(super) fn written(shared: &Shared) -> bool {
    differences(shared).is_empty()
}

fn logs(shared: &Shared) {
    for (nodes, index) in differences(shared) {
        shared.invariants.violate(Violation::LogsDiffer { nodes, index });
    }
}

/// Compares the applied entries on disk, byte for byte. Returns the first differing index for each pair of nodes.
fn differences(shared: &Shared) -> Vec<([NodeId; 2], u64)> {
    let log = |(id, node, _): &(NodeId, blixard_raft::RaftNode, _)| {
        let applied = node.raft_status().applied.map_or(0, |position| position.index);
        let mut entries = log_corruption::log(&shared.disk(*id).copied());
        entries.retain(|index, _| *index <= applied);
        (*id, entries)
    };
    let logs: Vec<(NodeId, BTreeMap<u64, Vec<u8>>)> = shared.up().iter().map(log).collect();
    let mut found = Vec::new();
    for (one, first) in &logs {
        for (other, second) in logs.iter().filter(|(other, _)| other > one) {
            let differs = first.iter().find(|(index, entry)| second.get(index).is_some_and(|e| e != *entry));
            found.extend(differs.map(|(index, _)| ([*one, *other], *index)));
        }
    }
    found
}
