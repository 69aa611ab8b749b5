//! Explains a placement: the score of each eligible host, and why the other hosts are not eligible.

use blixard_model::{NodeId, NodeName, VmId};

use super::choose::{Rank, Standing, comes_close};
use super::planner::{Planner, Subject};
use super::rules::host::Gate;
use super::score::Points;
use crate::model::{ClosurePresence, ClusterState, Run};
use crate::time::UnixMillis;
use crate::vm::state::pending::{RefusalReason, WaitingOn};

/// Where a VM would be placed now, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// The VM's current host.
    pub host: Option<NodeId>,
    /// What the VM waits for, if it should run, has no host, and the plan does not place it.
    pub waiting: Option<WaitingOn>,
    /// The host that the scheduler would choose for the VM, if any. The resources that the VM itself uses now count as
    /// free.
    pub best: Option<NodeId>,
    /// All nodes: the eligible ones, best first, and then the others by node ID.
    pub verdicts: Vec<Verdict>,
}

/// Whether one node could run a VM, and how the scheduler scores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub node: NodeId,
    pub name: NodeName,
    /// The host's score for the VM, or why the host is not eligible.
    pub result: Result<HostScore, RefusalReason>,
}

/// How well an eligible host suits a VM, compared with other hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostScore {
    pub points: Points,
    /// The host's free memory in MiB, not counting this VM.
    pub free_mib: u64,
    /// Whether the host has the VM's closure. Such a host is preferred over hosts that are only slightly better.
    pub closure: ClosurePresence,
}

/// Explains why a VM is on its host, or has none. Returns `None` if the VM does not exist.
pub fn explain(state: &ClusterState, id: &VmId, now: UnixMillis) -> Option<Explanation> {
    let vm = state.vms.get(id)?;
    let waiting = match vm.run {
        Run::Unplaced { .. } => super::plan(state, now).waiting.remove(id),
        Run::Placed { .. } => None,
    };
    let mut planner = Planner::of(state);
    let gate = Gate::of(state);
    planner.forget(id);
    let requirements = planner.requirements(state, vm.target_generation()?)?;
    let mut eligible = Vec::new();
    let mut ineligible = Vec::new();
    for (&node, host) in &state.nodes {
        let name = host.name.clone();
        match planner.score(state, gate, node, &requirements, Subject { id, vm }) {
            Ok((rank, score)) => eligible.push((rank, Verdict { node, name, result: Ok(score) })),
            Err(reason) => ineligible.push(Verdict { node, name, result: Err(reason) }),
        }
    }
    eligible.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
    prefer_copy(&mut eligible);
    let best = eligible.first().map(|(rank, _)| rank.node());
    let verdicts = eligible.into_iter().map(|(_, verdict)| verdict).chain(ineligible).collect();
    Some(Explanation { host: vm.run.host(), waiting, best, verdicts })
}

/// Moves a host to the front of the ranking if it wins because it already has the VM's closure.
fn prefer_copy(good: &mut [(Rank, Verdict)]) {
    let score = |(rank, verdict): &(Rank, Verdict)| {
        let score = verdict.result.as_ref().ok()?;
        Some((score.closure, Standing { points: rank.points(), free_mib: score.free_mib }))
    };
    let Some((_, best)) = good.first().and_then(score) else { return };
    let copies = good.iter().enumerate().filter_map(|(at, ranked)| {
        let (closure, score) = score(ranked)?;
        (closure != ClosurePresence::No && comes_close(score, best)).then_some((at, closure))
    });
    let first = copies.max_by_key(|&(at, closure)| (closure, std::cmp::Reverse(at)));
    if let Some(good) = first.and_then(|(at, _)| good.get_mut(..=at)) {
        good.rotate_right(1);
    }
}
