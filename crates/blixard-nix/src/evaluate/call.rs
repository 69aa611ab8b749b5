//! The `nix eval` command line for one flake.
//!
//! The same source gives the same command on every node, so that a result can be cached for the cluster.

use std::path::Path;

use blixard_core::ports::nix::LockedSource;
use blixard_model::{Sha256Hash, StorePath, nix_string};
use serde_json::{Map, Value, json};

use super::Trace;
use super::expression::{Listing, Wanted, describing, naming};
use crate::caches::Caches;
use crate::cli::{BuildLimits, EvaluationLimits};
use crate::command::NixCommand;
use crate::inputs::{LockedInput, MISSING_INPUT_URL};

const OUTPUTS: &str = include_str!("outputs.nix");

/// Prefix of the `builtins.trace` message in which `outputs.nix` reports the binary caches listed in the flake's
/// `nixConfig`.
pub(super) const SUBSTITUTERS_TRACE: &str = "blixard-nix-config-substituters: ";

/// Prefix of the `builtins.trace` message in which `outputs.nix` names an attribute of `self` that was used.
pub(crate) const USES_TRACE: &str = "blixard-uses-self: ";

/// A flake, and the builder's settings for evaluating it.
#[derive(Debug, Clone)]
pub(crate) struct FlakeCall {
    pub(crate) source: LockedSource,
    /// The NAR hash of the flake's separate lock file, `source.lock`.
    pub(crate) lock_hash: Option<Sha256Hash>,
    /// The NAR hash of the store path over which a copy of the source is mounted, for a second evaluation.
    pub(crate) stand_in: Option<Sha256Hash>,
    pub(crate) inputs: Vec<LockedInput>,
    pub(crate) limits: EvaluationLimits,
    /// Limits for the builds that import-from-derivation starts during the evaluation.
    pub(crate) builds: BuildLimits,
    pub(crate) caches: Caches,
}

/// A hash of the Nix expressions and settings that an evaluation's result depends on, apart from the flake's source. It
/// leaves out the version of Nix, because a result from another version remains valid.
pub(crate) fn fingerprint(limits: &EvaluationLimits) -> Sha256Hash {
    let (settings, network) = (settings(limits).join("\n"), limits.allow_network);
    let adapter = limits.adapter.as_deref().unwrap_or_default();
    let text = format!("{settings}\n{network}\n{OUTPUTS}\n{}{adapter}", naming(Listing::All));
    Sha256Hash::of(text.as_bytes())
}

fn settings(limits: &EvaluationLimits) -> Vec<&'static str> {
    let import = if limits.allow_import_from_derivation { "true" } else { "false" };
    let settings =
        [("allow-import-from-derivation", import), ("accept-flake-config", "false"), ("pure-eval", "true")];
    settings.into_iter().flat_map(|(name, value)| ["--option", name, value]).collect()
}

impl FlakeCall {
    /// The function that evaluates a batch.
    pub(super) fn describing(&self, batch: &[Wanted]) -> String {
        describing(batch, self.limits.adapter.as_deref())
    }

    /// The command that applies a function to the flake's outputs and prints the result as JSON.
    pub(super) fn command(&self, nix: &Path, apply: &str, trace: Trace) -> NixCommand {
        let expression =
            format!("({OUTPUTS}) (builtins.fromJSON {})", nix_string(&self.arguments().to_string()));
        NixCommand::new(nix, "eval")
            .args(["eval", "--json", "--expr", &expression, "--apply", apply])
            .with_flakes_and_json_log()
            .args(settings(&self.limits))
            .args(crate::build::settings(&self.builds))
            .args(self.caches.arguments())
            // If the evaluation has no network access, `--offline` makes a download fail at once instead of being
            // retried.
            .args((!self.limits.allow_network).then_some("--offline"))
            .args((trace == Trace::Full).then_some("--show-trace"))
    }

    /// The JSON argument that is passed to `outputs.nix`, the expression that loads the flake.
    pub(super) fn arguments(&self) -> Value {
        let LockedSource { path, nar_hash, rev, rev_count, last_modified, subdir, git, lock: _ } =
            &self.source;
        let attributes = [
            ("type", json!(if git.is_some() { "git" } else { "path" })),
            ("narHash", json!(nar_hash.to_string())),
            ("dir", json!(subdir)),
            ("rev", json!(rev)),
            ("revCount", json!(rev_count)),
            ("lastModified", json!(last_modified)),
            ("dirtyRev", json!(git.as_ref().and_then(|git| git.dirty_rev.as_ref()))),
            ("submodules", json!(git.as_ref().map(|git| git.submodules))),
        ];
        let present = attributes.into_iter().filter(|(_, value)| !value.is_null());
        let self_attributes: Map<String, Value> =
            present.map(|(key, value)| (key.to_owned(), value)).collect();
        let is_content_addressed = StorePath::of_source(*nar_hash).as_ref() == Ok(path);
        json!({
            "self": self_attributes,
            "otherPath": (!is_content_addressed).then_some(path.as_str()),
            "lockHash": self.lock_hash.map(|hash| hash.to_string()),
            "standIn": self.stand_in.map(|hash| hash.to_string()),
            "usesTrace": USES_TRACE,
            "missingInputUrl": format!("file://{MISSING_INPUT_URL}"),
            "substitutersTrace": SUBSTITUTERS_TRACE,
        })
    }
}
