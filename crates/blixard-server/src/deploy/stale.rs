//! Tells the cluster when the builder has reused a wrong result, and when a deployment has replaced it.

use std::time::Duration;

use blixard_core::model::StaleEvaluation;
use blixard_core::model::command::Command;
use blixard_core::ports::nix::{Selection, StaleResult};
use blixard_model::text::one_line;

use super::Resolved;
use crate::Server;
use crate::proposer::ProposeFailure;

/// A flake can give an attribute a name of any length.
const NAME_MAX_CHARS: usize = 100;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the background checks of the builder's evaluation cache. Returns at once on a node that is not a builder.
pub async fn check_evaluations(server: Server) {
    let Some(builder) = &server.builder else { return };
    loop {
        let Some(StaleResult { flake_id, name }) = builder.evaluator.check_cache().await else { continue };
        let name: String = one_line(&name).chars().take(NAME_MAX_CHARS).collect();
        tracing::warn!(
            flake = flake_id,
            name,
            "reused an outdated evaluation; deploy again with --no-eval-cache"
        );
        let Ok(source) = flake_id.parse() else { continue };
        let stale = StaleEvaluation { source, name, at: server.clock.wall() };
        while let Err(ProposeFailure::Log(error)) = record(&server, stale.clone(), false).await {
            tracing::warn!(%error, "cannot report the outdated evaluation; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn record(server: &Server, stale: StaleEvaluation, is_resolved: bool) -> Result<(), ProposeFailure> {
    server.proposer().submit(Command::StaleEvaluation { stale, is_resolved }).await.map(drop)
}

impl Resolved {
    /// The reports about this flake.
    pub(super) fn stale_evaluations(&self) -> Vec<StaleEvaluation> {
        let is_own = |stale: &&StaleEvaluation| stale.source == self.order.location;
        self.server.state.read(|state| state.evaluations.stale().filter(is_own).cloned().collect())
    }

    /// Withdraws the reports that existed before the evaluation, as far as this deployment has selected their VMs.
    pub(super) async fn resolve_stale_evaluations(&self, reports: Vec<StaleEvaluation>) {
        let is_selected = |name: &String| match &self.order.selection {
            Selection::All => true,
            Selection::Named(names) | Selection::Configurations(names) => names.contains(name),
            Selection::Mixed { named, configurations } => {
                named.contains(name) || configurations.contains(name)
            }
        };
        for stale in reports.into_iter().filter(|stale| is_selected(&stale.name)) {
            if let Err(failure) = record(&self.server, stale, true).await {
                tracing::warn!(%failure, "cannot withdraw the report of an outdated evaluation");
            }
        }
    }
}
