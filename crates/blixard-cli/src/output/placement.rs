//! Text and JSON output of `rebalance` and `cluster preemption`.

use std::io::{self, Write as _};

use blixard_proto::v1;
use blixard_view::one_line;
use serde::Serialize;

use super::style::Out;
use super::table::Table;

/// The JSON output of `blixard rebalance`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Rebalance {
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
    /// The same value as `reason`, under the older JSON key that existing scripts may read.
    because: String,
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
        let moved = |step: v1::VmMove| Move {
            vm: step.vm,
            from: step.from,
            to: step.to,
            reason: step.because.clone(),
            because: step.because,
        };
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

impl Rebalance {
    pub(crate) fn is_done(&self) -> bool {
        self.unfinished == 0
    }

    pub(crate) fn still_under_way(&self) -> String {
        format!("{} of {} moves have not finished", self.unfinished, self.moves.len())
    }
}

pub(crate) fn rebalance(out: &mut Out<'_>, result: &Rebalance, dry_run: bool) -> io::Result<()> {
    if result.moves.is_empty() && result.under_way > 0 {
        return writeln!(out, "nothing else to move; earlier moves in progress: {}", result.under_way);
    }
    if result.moves.is_empty() {
        return writeln!(out, "the cluster is balanced; nothing to move");
    }
    let mut moves = Table::new(["VM", "FROM", if dry_run { "WOULD MOVE TO" } else { "TO" }, "REASON"]);
    for step in &result.moves {
        moves.row([step.vm.clone(), step.from.clone(), step.to.clone(), one_line(&step.reason)]);
    }
    moves.write(out)?;
    writeln!(out)?;
    let mut hosts = Table::new(["NODE", "MEMORY BEFORE", "AFTER"]);
    for host in &result.hosts {
        let percent = |share: f64| format!("{share:.0} %");
        hosts.row([host.node.clone(), percent(host.now_percent), percent(host.then_percent)]);
    }
    hosts.write(out)
}
