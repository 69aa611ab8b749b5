//! `raft-bytes`: the Raft log size of a deployed VM, excluding its spec.
//!
//! `blixard-closure-lab` builds the command that a builder proposes, for closures of 10, 1,000 and 10,000 paths,
//! encodes it for the log and subtracts the size of the spec.

use std::process::Command;

use anyhow::ensure;
use blixard_e2e::Workspace;

use super::outcome::{Better, Limit};
use super::{Bench, Outcome};
use crate::step;

pub(super) const BENCH: Bench = Bench {
    name: "raft-bytes",
    measures: "log bytes of a deployed VM excluding its spec, for closures of 10, 1,000 and 10,000 paths",
    run,
};

const LESS_THAN: f64 = 1024.0;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::cargo(workspace, &["build", "--bin", "blixard-closure-lab"], &[])?;
    let lab = workspace.target().join("debug/blixard-closure-lab");
    let mut outcome = Outcome::new(BENCH.name, 1);
    let mut first = None;
    for (paths, metric) in [("10", "10 paths"), ("1000", "1,000 paths"), ("10000", "10,000 paths")] {
        let output = Command::new(&lab).args(["log-bytes", "--paths", paths]).output()?;
        ensure!(output.status.success(), "{} failed", lab.display());
        let bytes: f64 = String::from_utf8(output.stdout)?.trim().parse()?;
        let least = *first.get_or_insert(bytes);
        outcome.add_limit(&Limit { metric, unit: "bytes", ours: bytes, must: LESS_THAN }, Better::Lower);
        // A larger path count may need one or two more bytes.
        let metric = "more than for 10 paths";
        outcome.add_limit(&Limit { metric, unit: "bytes", ours: bytes - least, must: 4.0 }, Better::Lower);
    }
    Ok(outcome)
}
