//! Text and JSON output of a VM's generations.

use std::io;

use blixard_proto::v1::{self, GenerationOutcome};
use blixard_types::Sha256Hash;
use blixard_view::{Label, cell, mebibytes, short_commit};
use serde::Serialize;

use super::json::{Vm, some};
use super::style::Out;
use super::table::Table;
use super::{NOTHING, or_nothing};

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
    /// `healthy`, `succeeded`, `failed`, `reverted` or `unproven`; null if the daemon is too old to report it.
    pub(crate) outcome: Option<&'static str>,
    /// When the generation was deployed, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// The user or node that deployed this generation of the VM.
    pub(crate) by: Option<String>,
    pub(crate) drv: String,
    pub(crate) closure: Option<Closure>,
}

/// The JSON output of `vm history`: a VM's generations (deployed versions), newest first.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    pub(crate) vm: String,
    pub(crate) generations: Vec<PastGeneration>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PastGeneration {
    /// Whether the VM is running this generation.
    pub(crate) runs: bool,
    /// Whether this is the generation that the VM should run.
    pub(crate) target: bool,
    #[serde(flatten)]
    pub(crate) generation: Generation,
}

impl From<Vm> for History {
    fn from(vm: Vm) -> Self {
        let past = |generation: Generation| PastGeneration {
            runs: vm.running_generation == Some(generation.number),
            target: vm.generation == generation.number,
            generation,
        };
        Self { vm: vm.vm, generations: vm.generations.into_iter().rev().map(past).collect() }
    }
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

/// Writes the table at the end of `blixard vm show`.
pub(super) fn generations(out: &mut Out<'_>, generations: &[Generation]) -> io::Result<()> {
    let mut table = Table::new(["GENERATION", "DEPLOYED", "SIZE", "PATHS", "RUNNER"]);
    for generation in generations.iter().rev() {
        let closure = generation.closure.as_ref();
        table.row([
            generation.number.to_string(),
            out.time(generation.at_ms),
            or_nothing(closure.map(|closure| mebibytes(closure.nar_size.div_ceil(1 << 20)))),
            or_nothing(closure.map(|closure| closure.path_count)),
            or_nothing(closure.map(|closure| &closure.root)),
        ]);
    }
    table.write(out)
}

/// Writes the text output of `blixard vm history`. Scripts read the piped table by position, so new columns go last.
pub(crate) fn history(out: &mut Out<'_>, history: &History) -> io::Result<()> {
    let mut table =
        Table::new(["GENERATION", "STATE", "DEPLOYED", "BY", "DEPLOYMENT", "RUNNER", "OUTCOME", "COMMIT"]);
    for past in &history.generations {
        let state = match (past.runs, past.target) {
            (true, true) => "running",
            (true, false) if out.max_width().is_some() => "outdated",
            (true, false) => "running, outdated",
            (false, true) => "target",
            (false, false) => NOTHING,
        };
        let generation = &past.generation;
        table.row([
            generation.number.to_string(),
            state.to_owned(),
            out.time(generation.at_ms),
            or_nothing(generation.by.as_deref().map(cell)),
            or_nothing(generation.deployment_number),
            or_nothing(generation.closure.as_ref().map(|closure| &closure.root)),
            or_nothing(generation.outcome),
            or_nothing(generation.commit.as_deref().map(|commit| cell(&short_commit(commit)))),
        ]);
    }
    if out.max_width().is_some() {
        table.hide(&["RUNNER"]);
    }
    table.write(out)
}
