//! Encodes a deployment's rollout settings for the Raft log. Like specs, they are JSON.

use blixard_core::model::CachedVm;
use blixard_core::model::command::DeployRollout;
use blixard_types::spec::{DataSettings, Rollout};

use crate::{ConvertError, decode_json, encode_json};

pub(super) fn settings_to(rollout: &DeployRollout) -> Result<String, ConvertError> {
    if *rollout == DeployRollout::default() { Ok(String::new()) } else { encode_json("rollout", rollout) }
}

pub(super) fn settings_from(json: &str) -> Result<DeployRollout, ConvertError> {
    if json.is_empty() { Ok(DeployRollout::default()) } else { decode_json("rollout", json) }
}

/// The settings of a cached VM. With settings for its data, which need state machine version 11, they are a pair.
pub(super) fn cached_to(CachedVm { rollout, data, .. }: &CachedVm) -> String {
    match (rollout.is_default(), data.is_default()) {
        (true, true) => String::new(),
        (false, true) => serde_json::json!(rollout).to_string(),
        (_, false) => serde_json::json!([rollout, data]).to_string(),
    }
}

pub(super) fn cached_from(json: &str) -> Result<(Rollout, DataSettings), ConvertError> {
    if json.starts_with('[') {
        return decode_json("rollout_json", json);
    }
    Ok((decode_json("rollout_json", if json.is_empty() { "{}" } else { json })?, DataSettings::default()))
}
