//! The leader periodically writes a hash of its cluster state to the Raft log. A server whose own hash differs has
//! diverged, and stops.

use blixard_core::model::command::Command;
use tonic::Status;

use crate::Server;
use crate::state_store::StateDigest;

pub(crate) async fn run(server: Server) -> Result<(), Status> {
    let mut digests = server.state.digests();
    while digests.changed().await.is_ok() {
        let newest = *digests.borrow_and_update();
        let Some(StateDigest { revision, machine_version, digest }) = newest else {
            continue;
        };
        let check_digests = Command::CheckDigest { revision, digest, machine_version };
        server.proposer().submit(check_digests).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_convert::encode_envelope;
    use blixard_core::model::command::Envelope;
    use blixard_core::ports::consensus::ReplicatedMachine as _;
    use blixard_core::time::UnixMillis;
    use blixard_model::{LogPosition, RequestId, Revision};
    use tokio::task::JoinSet;

    use super::*;
    use crate::StateStore;
    use crate::fencing::leader::tests::bench::{Bench, HERE, settle};
    use crate::leader::duties;
    use crate::tests::init_cluster;

    /// Applies an entry on a thread without a runtime, where the digest is computed synchronously.
    fn apply(state_store: &StateStore, index: u64) {
        let envelope =
            Envelope { request: RequestId([1; 16]), at: UnixMillis(5), by: None, command: init_cluster() };
        let bytes = encode_envelope(&envelope).unwrap();
        let applied = || state_store.apply(LogPosition { term: 1, index }, &bytes);
        std::thread::scope(|scope| scope.spawn(applied).join()).unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_leader_proposes_digest_checks() {
        let bench = Bench::elected(None);
        let state_store = Arc::new(StateStore::with_digest_interval(4));
        let mut auditing = JoinSet::new();
        let server = Server { state: Arc::clone(&state_store), ..bench.server.clone() };
        auditing.spawn(duties::run(server, vec![duties::Duty::new("digest-check", run)]));
        for (leader, term, index) in [(7, 2, 4), (HERE.0, 3, 7), (HERE.0, 3, 8)] {
            bench.log.led_by(Some(leader), term).await;
            apply(&state_store, index);
            settle().await;
        }
        let StateDigest { revision, machine_version, digest } = state_store.digests().borrow().unwrap();
        assert_eq!(revision, Revision(8));
        let mut proposed = bench.elsewhere.commands();
        proposed.retain(|command| matches!(command, Command::CheckDigest { .. }));
        assert_eq!(proposed, [Command::CheckDigest { revision, digest, machine_version }]);
    }
}
