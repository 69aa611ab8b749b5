//! Encodes the rollout commands and a deployment's rollout settings for the Raft log. Like specs, they are JSON.

use blixard_core::model::command::{DeployRollout, RolloutCommand};

use crate::ConvertError;

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn invalid(error: serde_json::Error) -> ConvertError {
    ConvertError::of("rollout", &error)
}

pub(super) fn command_to(command: &RolloutCommand) -> Result<String, ConvertError> {
    serde_json::to_string(command).map_err(invalid)
}

pub(super) fn command_from(json: &str) -> Result<RolloutCommand, ConvertError> {
    serde_json::from_str(json).map_err(invalid)
}

pub(super) fn settings_to(rollout: &DeployRollout) -> Result<String, ConvertError> {
    if *rollout == DeployRollout::default() {
        Ok(String::new())
    } else {
        serde_json::to_string(rollout).map_err(invalid)
    }
}

pub(super) fn settings_from(json: &str) -> Result<DeployRollout, ConvertError> {
    if json.is_empty() { Ok(DeployRollout::default()) } else { serde_json::from_str(json).map_err(invalid) }
}
