//! `blixard vm history`.

use std::io::{self, Write as _};

use blixard_api::view::{cell, short_commit};
use blixard_model::VmId;
use serde::Serialize;

use crate::error::Result;
use crate::output::table::Table;
use crate::output::{Format, NOTHING, Out, or_nothing};
use crate::resources::generation::Generation;
use crate::resources::group::{Group, write_json};
use crate::resources::vm::{Vm, get};
use crate::session::Session;

pub(super) async fn run(session: &mut Session<'_>, vm: &VmId) -> Result {
    let history = History::from(Vm::from(get(session, vm, false).await?));
    session.print(&history, |out| write_table(out, &history))
}

pub(super) fn run_on_group(session: &mut Session<'_>, group: &Group) -> Result {
    let histories: Vec<History> = group.views().map(History::from).collect();
    if session.format == Format::Json {
        return write_json(session.out, group, &histories);
    }
    for (index, history) in histories.iter().enumerate() {
        writeln!(session.out, "{}{}:", if index == 0 { "" } else { "\n" }, history.vm)?;
        write_table(session.out, history)?;
    }
    Ok(())
}

/// The JSON output of `vm history`: a VM's generations (deployed versions), newest first.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct History {
    vm: String,
    generations: Vec<PastGeneration>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PastGeneration {
    /// Whether the VM is running this generation.
    runs: bool,
    /// Whether this is the generation that the VM should run.
    target: bool,
    #[serde(flatten)]
    generation: Generation,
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

/// Writes the text output of `blixard vm history`. Scripts read the piped table by position, so new columns go last.
fn write_table(out: &mut Out<'_>, history: &History) -> io::Result<()> {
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
