//! A VM's generation in JSON output.

use blixard_api::v1::{self, GenerationOutcome};
use blixard_api::view::Label;
use blixard_model::Sha256Hash;
use serde::Serialize;

use crate::output::json::some;

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Generation {
    pub(crate) number: u64,
    /// ID of the deployment that created this generation of the VM, 32 hex digits.
    pub(crate) deployment: String,
    /// That deployment's number in `deployment list`; null if its record is no longer kept.
    pub(crate) deployment_number: Option<u64>,
    /// That deployment's Git revision.
    pub(crate) commit: Option<String>,
    /// `healthy`, `succeeded`, `failed`, `reverted` or `unproven`.
    pub(crate) outcome: Option<&'static str>,
    /// When the generation was deployed, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The user or node that deployed this generation of the VM.
    pub(crate) by: Option<String>,
    pub(crate) drv: String,
    pub(crate) closure: Option<Closure>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Closure {
    /// Store path of the runner, the package that starts the VM.
    pub(crate) root: String,
    /// The Nix content hash (NAR hash) of the package that starts the VM, as `sha256-<base64>`.
    pub(crate) nar_hash: Option<String>,
    /// The hash of the VM's whole Nix closure, as `sha256-<base64>`.
    pub(crate) closure_digest: Option<String>,
    pub(crate) path_count: u64,
    /// Total size in bytes of the store paths in the VM's Nix closure, as NAR archives.
    pub(crate) nar_size: u64,
}

fn sha256(bytes: &[u8]) -> Option<String> {
    bytes.try_into().ok().map(|bytes| Sha256Hash(bytes).to_string())
}

impl From<v1::Generation> for Generation {
    fn from(generation: v1::Generation) -> Self {
        let outcome = Some(generation.outcome()).filter(|outcome| *outcome != GenerationOutcome::Unspecified);
        Self {
            number: generation.number,
            deployment_number: Some(generation.deployment_number).filter(|number| *number > 0),
            commit: some(generation.commit),
            outcome: outcome.map(Label::label),
            deployment: generation.deployment_id,
            by: some(generation.by),
            at_ms: generation.at_ms,
            drv: generation.drv,
            closure: generation.closure.map(|closure| Closure {
                root: closure.root,
                nar_hash: sha256(&closure.nar_hash),
                closure_digest: sha256(&closure.closure_digest),
                path_count: closure.path_count,
                nar_size: closure.nar_size,
            }),
        }
    }
}
