//! Encodes a deployment's rollout settings for the Raft log. Like specs, they are JSON.

use blixard_core::model::CachedVm;
use blixard_core::model::command::DeployRollout;
use blixard_model::Settings;

use crate::{ConvertError, decode_json, encode_json};

pub(super) fn settings_to(rollout: &DeployRollout) -> Result<String, ConvertError> {
    if *rollout == DeployRollout::default() { Ok(String::new()) } else { encode_json("rollout", rollout) }
}

pub(super) fn settings_from(json: &str) -> Result<DeployRollout, ConvertError> {
    if json.is_empty() { Ok(DeployRollout::default()) } else { decode_json("rollout", json) }
}

/// The settings of a cached VM. With settings for its data, which need state machine version 11, they are a pair.
/// With guarded paths, which need version 12, they are a list of three.
pub(super) fn cached_to(CachedVm { rollout, data, guarded_paths, .. }: &CachedVm) -> String {
    if !guarded_paths.is_empty() {
        return serde_json::json!([rollout, data, guarded_paths]).to_string();
    }
    match (rollout.is_default(), data.is_default()) {
        (true, true) => String::new(),
        (false, true) => serde_json::json!(rollout).to_string(),
        (_, false) => serde_json::json!([rollout, data]).to_string(),
    }
}

pub(super) fn cached_from(json: &str) -> Result<Settings, ConvertError> {
    // serde reads a list as the fields in their order.
    if json.starts_with('[') {
        return decode_json("rollout_json", json);
    }
    let rollout = decode_json("rollout_json", if json.is_empty() { "{}" } else { json })?;
    Ok(Settings { rollout, ..Settings::default() })
}
