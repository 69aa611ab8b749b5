//! `blixard vm diff`.

use std::io::Write as _;

use blixard_api::v1::{DiffRequest, DiffResponse};
use clap::Args;
use serde::Serialize;

use crate::args::VmArg;
use crate::error::Result;
use crate::output::{Format, json};
use crate::resources::diff::Changes;
use crate::session::{Session, call};

#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// The old generation. Defaults to the one that the current generation replaced.
    #[arg(value_name = "A")]
    pub(crate) from: Option<u64>,
    /// The new generation. Defaults to the current generation.
    #[arg(value_name = "B")]
    pub(crate) to: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Diff {
    vm: String,
    from: u64,
    to: u64,
    #[serde(flatten)]
    changes: Changes,
}

pub(super) async fn run(session: &mut Session<'_>, args: &DiffArgs) -> Result {
    let request = DiffRequest { vm: args.vm.vm.to_string(), from: args.from, to: args.to };
    let DiffResponse { vm, from, to, spec_changes, closure } =
        session.deploy().diff(call(request)).await?.into_inner();
    let changes = Changes::new(spec_changes, closure);
    if session.format == Format::Json {
        return json::write(session.out, &Diff { vm, from, to, changes });
    }
    let lines = changes.lines();
    let same = if lines.is_empty() { ", no differences" } else { "" };
    writeln!(session.out, "{vm}: generation {from} -> {to}{same}")?;
    lines.iter().try_for_each(|line| Ok(writeln!(session.out, "{line}")?))
}
