//! Records the last use of API tokens in the replicated state.
//!
//! A token gets at most one log entry per [`API_TOKEN_USE_INTERVAL_MS`] from each server, and no call waits for it.
//!
//! [`API_TOKEN_USE_INTERVAL_MS`]: blixard_core::access::state::API_TOKEN_USE_INTERVAL_MS

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_core::model::command::{AccessCommand, Command};
use blixard_model::Sha256Hash;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::Server;

/// The time limit of a proposal, and the minimum time until the next one for the same token.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct TokenUses(Mutex<Proposals>);

#[derive(Default)]
struct Proposals {
    started: BTreeMap<Sha256Hash, Instant>,
    tasks: JoinSet<()>,
}

impl TokenUses {
    /// Proposes the use of a valid token in the background. After a failure, a later call of the token tries again.
    pub(super) fn record(&self, server: &Server, hash: Sha256Hash) {
        let mut proposals = self.0.lock();
        let is_recent = |started: &Instant| started.elapsed() < RETRY_DELAY;
        if proposals.started.get(&hash).is_some_and(is_recent) {
            return;
        }
        proposals.started.retain(|_, started| is_recent(started));
        proposals.started.insert(hash, Instant::now());
        while proposals.tasks.try_join_next().is_some() {}
        let proposer = server.proposer();
        proposals.tasks.spawn(async move {
            let proposal = proposer.submit(Command::Access(AccessCommand::RecordTokenUse { hash }));
            if let Ok(Err(error)) = timeout(RETRY_DELAY, proposal).await {
                tracing::debug!(%error, "cannot record the use of an API token");
            }
        });
    }
}
