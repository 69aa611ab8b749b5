//! `blixard node lost`.

use std::io::{self, Write as _};

use blixard_api::v1::{self, DeclareLostRequest};
use blixard_api::view::{count, one_line};
use clap::Args;
use serde::Serialize;

use super::NodeArg;
use crate::error::Result;
use crate::output::Out;
use crate::session::{Session, call, request_id, unconfirmed};

#[derive(Debug, Args)]
pub(crate) struct LostArgs {
    #[command(flatten)]
    pub(crate) node: NodeArg,
    /// Confirm that the node is off, and stays off until its VMs are rescheduled. Otherwise only a preview is shown.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
    /// Proceed even if the node is reachable (its VMs are killed when its lease expires) or no other host accepts VMs.
    #[arg(long)]
    pub(crate) force: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: LostArgs) -> Result {
    let request = DeclareLostRequest {
        request_id: request_id()?,
        node: args.node.node,
        force: args.force,
        dry_run: !args.confirm,
    };
    let v1::DeclareLostResponse { node, vms, warnings } =
        session.cluster().declare_lost(call(request)).await?.into_inner();
    let lost = Lost { node, declared: args.confirm, vms, warnings };
    session.print(&lost, |out| write_text(out, &lost))?;
    if args.confirm { Ok(()) } else { Err(unconfirmed()) }
}

/// The JSON output of `blixard node lost`.
#[derive(Debug, Serialize)]
struct Lost {
    node: String,
    /// Whether the node was declared lost; false in a dry run.
    declared: bool,
    /// Number of VMs on the lost node that will be placed on other hosts.
    vms: u64,
    /// Risks of declaring the node lost.
    warnings: Vec<String>,
}

fn write_text(out: &mut Out<'_>, result: &Lost) -> io::Result<()> {
    let node = &result.node;
    let vms = count(result.vms, "VM");
    if result.declared {
        writeln!(out, "{node}: declared lost; {vms} will be rescheduled")?;
    } else {
        writeln!(out, "{node}: {vms} would be rescheduled, and would run twice if the node is still on")?;
    }
    result.warnings.iter().try_for_each(|warning| writeln!(out, "  warning: {}", one_line(warning)))
}
