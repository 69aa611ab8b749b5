//! Caches the set of VMs that each host must run or stop, and notifies only the hosts that a change affects.
//!
//! A set is computed at most once per revision, from that host's VMs only. Every host requests its set at every
//! heartbeat. Scanning all VMs per heartbeat, or all hosts per change, would delay grants while many VMs are being
//! placed, which is when hosts can least afford it.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_core::fencing::assignment::{AffectedHosts, AssignmentSet, Index};
use blixard_core::model::ClusterState;
use blixard_core::model::command::Command;
use blixard_model::{NodeId, Revision};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The cached VM assignments of each host, and the subscribers to their changes.
#[derive(Debug, Default)]
pub(super) struct Assigned(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    index: Index,
    /// Each host's newest set of VM assignments, and the state revision for which it is known to be current.
    sets: BTreeMap<NodeId, (Revision, Arc<AssignmentSet>)>,
    listeners: BTreeMap<NodeId, watch::Sender<Revision>>,
}

impl Assigned {
    /// Returns the set of VMs that are assigned to a host. An unchanged set is returned as the same `Arc`.
    pub(super) fn of(&self, state: &ClusterState, host: NodeId) -> Arc<AssignmentSet> {
        let mut known = self.0.lock();
        let revision = state.applied.revision();
        let before = known.sets.get(&host);
        if let Some((_, set)) = before.filter(|(of, _)| *of == revision) {
            return Arc::clone(set);
        }
        let set = known.index.assignments(state, host);
        let same = before.map(|(_, before)| before).filter(|before| ***before == set);
        let set = same.map_or_else(|| Arc::new(set), Arc::clone);
        known.sets.insert(host, (revision, Arc::clone(&set)));
        set
    }

    /// Subscribes to changes that may affect a host's VM assignments.
    pub(super) fn listen(&self, host: NodeId) -> watch::Receiver<Revision> {
        let mut known = self.0.lock();
        known.listeners.entry(host).or_insert_with(|| watch::Sender::new(Revision(0))).subscribe()
    }

    /// Updates the index of the hosts' VM assignments after `command` was applied.
    pub(super) fn follow(&self, state: &ClusterState, command: &Command) {
        let mut known = self.0.lock();
        let mut touched = known.index.follow(state);
        // This command emits no events that would show which hosts it affects, so treat all hosts as affected.
        if matches!(command, Command::ForgetGenerations { .. }) {
            touched = AffectedHosts::All;
        }
        known.notify(state.applied.revision(), &touched);
    }

    /// Rebuilds the index of the hosts' VM assignments after the cluster state was replaced.
    pub(super) fn rebuild(&self, state: &ClusterState) {
        let mut known = self.0.lock();
        (known.index, known.sets) = (Index::of(state), BTreeMap::new());
        known.notify(state.applied.revision(), &AffectedHosts::All);
    }
}

impl Known {
    fn notify(&self, revision: Revision, touched: &AffectedHosts) {
        let concerned: Vec<_> = match touched {
            AffectedHosts::All => self.listeners.values().collect(),
            AffectedHosts::Hosts(hosts) => hosts.iter().filter_map(|host| self.listeners.get(host)).collect(),
        };
        for listeners in concerned {
            listeners.send_replace(revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::fencing::assignment;
    use blixard_core::model::command::Envelope;
    use blixard_core::model::{Desired, Role};
    use blixard_core::ports::consensus::ReplicatedMachine as _;
    use blixard_core::time::UnixMillis;
    use blixard_model::{DaemonId, Definition, Epoch, LogPosition, RequestId};

    use super::super::{CHECKPOINT_VERSION, CheckpointFile, StateStore};
    use super::*;
    use crate::tests::{deployment, facts, init_cluster, register};

    const HOST: NodeId = NodeId(1);

    fn apply(state: &mut ClusterState, assigned: &Assigned, command: Command) {
        let index = state.applied.revision().0 + 1;
        let request = RequestId(u128::from(index).to_be_bytes());
        let envelope = Envelope { request, at: UnixMillis(0), by: None, command };
        state.apply(&envelope, LogPosition { term: 1, index }).unwrap();
        assigned.follow(state, &envelope.command);
    }

    /// A cluster with one host and one unplaced VM.
    fn cluster(assigned: &Assigned) -> ClusterState {
        let mut state = ClusterState::default();
        let daemon = DaemonId([1; 16]);
        for command in [
            init_cluster(),
            register(HOST.0, Role::Host),
            Command::OpenSession { node: HOST, daemon, boot: "boot".to_owned(), facts: Box::new(facts()) },
            Command::Deploy(deployment("web", Definition::minimal(1, 64))),
        ] {
            apply(&mut state, assigned, command);
        }
        state
    }

    fn place() -> Command {
        Command::Place { vm: "web".parse().unwrap(), node: HOST, epoch: Epoch(1) }
    }

    #[test]
    fn unchanged_set_keeps_same_allocation() {
        let assigned = Assigned::default();
        let mut state = cluster(&assigned);
        assert_eq!(*assigned.of(&state, HOST), AssignmentSet::default());
        apply(&mut state, &assigned, place());
        let placed = assigned.of(&state, HOST);
        assert_eq!(*placed, assignment::assignments_of(&state, HOST));
        assert_eq!(placed.assignments.len(), 1);
        apply(&mut state, &assigned, register(2, Role::Host));
        assert!(Arc::ptr_eq(&placed, &assigned.of(&state, HOST)), "only an unrelated node was added");
        let vm = "web".parse().unwrap();
        apply(&mut state, &assigned, Command::SetDesired { vm, desired: Desired::Stopped });
        assert_ne!(placed, assigned.of(&state, HOST));
    }

    #[test]
    fn only_affected_hosts_are_notified() {
        let assigned = Assigned::default();
        let mut state = cluster(&assigned);
        let mut here = assigned.listen(HOST);
        let mut elsewhere = assigned.listen(NodeId(2));
        let mut woken = || {
            let woken = [&here, &elsewhere].map(|news| news.has_changed().unwrap());
            here.mark_unchanged();
            elsewhere.mark_unchanged();
            woken
        };
        assert_eq!(woken(), [false, false]);
        apply(&mut state, &assigned, place());
        assert_eq!(woken(), [true, false]);
        apply(&mut state, &assigned, register(2, Role::Host));
        assert_eq!(woken(), [false, true]);
        apply(&mut state, &assigned, Command::ForgetGenerations { keep: 1 });
        assert_eq!(woken(), [true, true], "`ForgetGenerations` emits no events");
        assigned.rebuild(&state);
        assert_eq!(woken(), [true, true]);
    }

    #[test]
    fn rebuild_uses_replacement_state() {
        let assigned = Assigned::default();
        let mut state = cluster(&assigned);
        let before = state.clone();
        apply(&mut state, &assigned, place());
        assert_eq!(assigned.of(&state, HOST).assignments.len(), 1);
        assigned.rebuild(&before);
        assert_eq!(*assigned.of(&before, HOST), AssignmentSet::default());
    }

    #[test]
    fn restored_checkpoint_updates_assignments() {
        let assigned = Assigned::default();
        let mut state = cluster(&assigned);
        apply(&mut state, &assigned, place());
        let file = CheckpointFile { version: CHECKPOINT_VERSION, state };
        let state_store = StateStore::default();
        let news = state_store.assignment_changes(HOST);
        state_store.restore(&serde_json::to_vec(&file).unwrap()).unwrap();
        assert!(news.has_changed().unwrap());
        let set = state_store.read(|state| state_store.assignments(state, HOST));
        assert_eq!(set.assignments.len(), 1);
    }
}
