//! `blixard vm diff`.

use std::io::Write as _;

use blixard_proto::v1::{DiffRequest, DiffResponse};
use serde::Serialize;

use super::{Session, call};
use crate::args::plan::DiffArgs;
use crate::error::Failure;
use crate::output::diff::Changes;
use crate::output::{Format, json};

#[derive(Debug, Serialize)]
struct Diff {
    vm: String,
    from: u64,
    to: u64,
    #[serde(flatten)]
    changes: Changes,
}

pub(super) async fn run(session: &mut Session<'_>, args: &DiffArgs) -> Result<(), Failure> {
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
