//! Finds guests that a flake does have, for the hint of an error about a missing one.

use std::time::Duration;

use blixard_core::ports::nix::EvaluateError;
use blixard_model::nix_string;

use super::{Evaluation, Trace, silent};

const EXISTING: &str = include_str!("existing.nix");
/// The error is reported without the names after this time.
const TIMEOUT: Duration = Duration::from_secs(15);

impl Evaluation<'_> {
    /// Uses a separate process, because a configuration that was not selected may fail in a way that Nix cannot catch.
    pub(super) async fn with_existing(&self, mut error: EvaluateError) -> EvaluateError {
        let (wanted, existing) = match &mut error {
            EvaluateError::NoMicrovms { existing } => ("", existing),
            EvaluateError::NoSuchVm { attribute, existing, .. } => (attribute.as_str(), existing),
            _ => return error,
        };
        let apply = format!("({EXISTING}) {}", nix_string(wanted));
        if let Ok(Ok(json)) =
            tokio::time::timeout(TIMEOUT, self.process.print(&apply, Trace::Short, &silent())).await
        {
            *existing = serde_json::from_slice(&json).unwrap_or_default();
        }
        error
    }
}
