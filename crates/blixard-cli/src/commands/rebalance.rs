//! `blixard rebalance`.

use std::io::{self, Write as _};
use std::time::Duration;

use blixard_api::v1::{self, RebalanceRequest};
use blixard_api::view::{count, duration, one_line};
use clap::Args;
use serde::Serialize;

use crate::error::{Failure, Result};
use crate::output::Out;
use crate::output::table::Table;
use crate::session::{Session, millis, request_id, waiting_call};

/// How long `blixard rebalance` waits for the VMs to move.
const WAIT: Duration = Duration::from_mins(30);

#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// Show which VMs would move and why, without moving them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Maximum number of VMs to move at a time.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_parallel: u32,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Cancel the running rebalance. Moves in progress finish.
    #[arg(long, conflicts_with_all = ["dry_run", "max_parallel", "no_wait"])]
    pub(crate) stop: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: &RebalanceArgs) -> Result {
    let waits = !(args.dry_run || args.no_wait || args.stop);
    let wait = if waits { WAIT } else { Duration::ZERO };
    let request = RebalanceRequest {
        request_id: request_id()?,
        dry_run: args.dry_run,
        max_parallel: args.max_parallel,
        wait_ms: millis(wait),
        stop: args.stop,
    };
    if waits {
        session
            .reporter
            .line(format_args!("waiting up to {} for the moved VMs to become healthy", duration(wait)));
    }
    session.survive_restarts();
    let response = session.placement().rebalance(waiting_call(request, wait)).await?.into_inner();
    let result = Rebalance::from(response);
    session.print(&result, |out| write_text(out, &result, args))?;
    if !waits || result.unfinished == 0 {
        return Ok(());
    }
    let error = format!("{} of {} did not finish", result.unfinished, count(result.moves.len(), "move"));
    Err(Failure::unfinished(error)
        .hint("the rebalance continues when they are healthy; cancel it with `blixard rebalance --stop`"))
}

/// The JSON output of `blixard rebalance`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rebalance {
    /// The VM moves of the rebalance, in execution order.
    moves: Vec<Move>,
    /// The hosts that accept VMs.
    hosts: Vec<Host>,
    /// Number of VM moves that have not started, or whose VM is not healthy yet.
    unfinished: u64,
    /// Number of VMs that an earlier rebalance is still moving, or has yet to move.
    under_way: u64,
}

#[derive(Debug, Serialize)]
struct Move {
    vm: String,
    from: String,
    to: String,
    reason: String,
}

/// A host's memory usage before and after a rebalance moves VMs.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Host {
    node: String,
    now_percent: f64,
    then_percent: f64,
}

impl From<v1::RebalanceResponse> for Rebalance {
    fn from(response: v1::RebalanceResponse) -> Self {
        let moved =
            |step: v1::VmMove| Move { vm: step.vm, from: step.from, to: step.to, reason: step.because };
        let percent = |thousandths: u32| f64::from(thousandths) / 10.0;
        let host = |share: v1::HostShare| Host {
            node: share.node,
            now_percent: percent(share.now),
            then_percent: percent(share.then),
        };
        Self {
            moves: response.moves.into_iter().map(moved).collect(),
            hosts: response.hosts.into_iter().map(host).collect(),
            unfinished: response.unfinished,
            under_way: response.under_way,
        }
    }
}

fn write_text(out: &mut Out<'_>, result: &Rebalance, args: &RebalanceArgs) -> io::Result<()> {
    if args.stop {
        return writeln!(out, "rebalance cancelled; moves in progress will finish");
    }
    if result.moves.is_empty() && result.under_way > 0 {
        return writeln!(out, "nothing else to move; earlier moves in progress: {}", result.under_way);
    }
    if result.moves.is_empty() {
        return writeln!(out, "the cluster is balanced; nothing to move");
    }
    let mut moves = Table::new(["VM", "FROM", if args.dry_run { "WOULD MOVE TO" } else { "TO" }, "REASON"]);
    for step in &result.moves {
        moves.row([step.vm.clone(), step.from.clone(), step.to.clone(), one_line(&step.reason)]);
    }
    moves.write(out)?;
    writeln!(out)?;
    let mut hosts = Table::new(["NODE", "MEMORY BEFORE", "AFTER"]);
    for host in &result.hosts {
        let percent = |share: f64| format!("{} %", share.round());
        hosts.row([host.node.clone(), percent(host.now_percent), percent(host.then_percent)]);
    }
    hosts.write(out)
}
