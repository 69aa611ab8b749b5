//! Every decision with its reasons: what each host lacks for a vm, or how many points it has.

use blixard_types::{NodeId, NodeName, VmId};

use super::choose::{Rank, comes_close};
use super::filter::Gate;
use super::planner::Planner;
use super::reason::{RefusalReason, WaitingOn};
use super::score::Points;
use crate::ports::UnixMillis;
use crate::state_machine::state::{ClosureThere, ClusterState, Run};

/// Where a vm would go if it were placed now, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// Where it is.
    pub host: Option<NodeId>,
    /// What it waits for, if it should run and is on no host and no host is chosen for it.
    pub waiting: Option<WaitingOn>,
    /// The host that would be chosen, if any will do. One that is running is looked at as if it were not.
    pub best: Option<NodeId>,
    /// Every node: those that will do first, the best first; then the others, in the order of their numbers.
    pub verdicts: Vec<Verdict>,
}

/// What is to be said of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: NodeName,
    /// Why it will not do, or how good it is.
    pub result: Result<HostScore, RefusalReason>,
}

/// How good a host is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostScore {
    /// Its points.
    pub points: Points,
    /// Its free memory without the vm, in MiB.
    pub free_mib: u64,
    /// Whether it has what the vm should run: such a host goes before others that are hardly better.
    pub closure: ClosureThere,
}

/// Why a vm is where it is, or is on no host; `None` if there is no such vm.
#[must_use]
pub fn explain(state: &ClusterState, id: &VmId, now: UnixMillis) -> Option<Explanation> {
    let vm = state.vms.get(id)?;
    let waiting = match vm.run {
        Run::Unplaced { .. } => super::plan(state, now).waiting.remove(id),
        Run::Placed { .. } => None,
    };
    let (mut planner, gate) = (Planner::of(state), Gate::of(state));
    planner.forget(id);
    let requirements = planner.requirements(state, vm.target_generation()?)?;
    let mut good = Vec::new();
    let mut bad = Vec::new();
    for (&node, of) in &state.nodes {
        let name = of.name.clone();
        match planner.score(state, gate, node, &requirements, (id, vm)) {
            Ok((rank, score)) => good.push((rank, Verdict { node, name, result: Ok(score) })),
            Err(reason) => bad.push(Verdict { node, name, result: Err(reason) }),
        }
    }
    good.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
    prefer_copy(&mut good);
    let best = good.first().map(|(rank, _)| rank.node());
    let verdicts = good.into_iter().map(|(_, verdict)| verdict).chain(bad).collect();
    Some(Explanation { host: vm.run.host(), waiting, best, verdicts })
}

/// Puts the host first that is taken because it has the closure.
fn prefer_copy(good: &mut [(Rank, Verdict)]) {
    let score = |(rank, verdict): &(Rank, Verdict)| {
        let score = verdict.result.as_ref().ok()?;
        Some((score.closure, (rank.points(), score.free_mib)))
    };
    let Some((_, best)) = good.first().and_then(score) else { return };
    let copies = good.iter().enumerate().filter_map(|(at, one)| {
        let (closure, score) = score(one)?;
        (closure != ClosureThere::No && comes_close(score, best)).then_some((at, closure))
    });
    let first = copies.max_by_key(|&(at, closure)| (closure, std::cmp::Reverse(at)));
    if let Some(good) = first.and_then(|(at, _)| good.get_mut(..=at)) {
        good.rotate_right(1);
    }
}
