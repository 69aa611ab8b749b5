//! Encodes a deployment's rollout settings for the Raft log. Like specs, they are JSON.

use blixard_core::model::command::DeployRollout;

use crate::{ConvertError, decode_json, encode_json};

pub(super) fn settings_to(rollout: &DeployRollout) -> Result<String, ConvertError> {
    if *rollout == DeployRollout::default() { Ok(String::new()) } else { encode_json("rollout", rollout) }
}

pub(super) fn settings_from(json: &str) -> Result<DeployRollout, ConvertError> {
    if json.is_empty() { Ok(DeployRollout::default()) } else { decode_json("rollout", json) }
}
