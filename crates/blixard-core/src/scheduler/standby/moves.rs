//! A vm that moves is stopped once the host where it goes has what it runs: it is down for a stop and a start, and not
//! for a transfer.
//!
//! Owns: what is asked of that host first. Refuses to know: which vms move ([`crate::scheduler::drain`], [`crate::scheduler::rebalance::execute`]), and
//! where they go ([`crate::scheduler`]).

use blixard_types::{NodeId, VmId};

use crate::scheduler::StandbyChange;
use crate::state_machine::state::{ClosureThere, Run, Vm};

/// How far the host is where a vm goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Destination {
    /// It has what the vm runs.
    Ready,
    /// It does not.
    Lacks {
        /// That it is to get it, if it has not been told.
        ask: Option<StandbyChange>,
        /// Why it could not so far.
        last_error: Option<String>,
    },
}

impl Destination {
    /// What is known of the host that a vm would go to.
    pub(crate) fn of(id: &VmId, vm: &Vm, to: NodeId) -> Self {
        if vm.closure_at(to) == ClosureThere::Yes {
            return Self::Ready;
        }
        let told = vm.standbys.next.as_ref().filter(|next| next.node == to);
        // A recovery gives every vm a higher last epoch, and leaves what is kept where and as it is.
        let epoch = match vm.run {
            Run::Placed { epoch, .. } => epoch,
            Run::Unplaced { .. } => vm.last_epoch,
        };
        let ask = StandbyChange { vm: id.clone(), epoch, node: Some(to) };
        Self::Lacks {
            ask: told.is_none().then_some(ask),
            last_error: told.and_then(|told| told.last_error.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_types::spec::OnPartition;
    use blixard_types::{Epoch, Incarnation};

    use super::*;
    use crate::fixture::{Cluster, place, report, running, spec, vm};
    use crate::state_machine::command::{Command, FenceCommand};
    use crate::state_machine::state::HealthStatus;

    #[test]
    fn a_copy_is_asked_for_at_the_epoch_that_runs_also_after_a_recovery() {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
        let mut kept = spec(100);
        kept.placement.on_partition = OnPartition::Keep;
        cluster.deploy("web", "a", kept);
        cluster.ok(place("web", 1, 1));
        cluster.ok(report(1, "web", 1, running(1, HealthStatus::Healthy)));
        let incarnation = Incarnation(2);
        cluster.ok(Command::Fence(FenceCommand::BeginIncarnation { incarnation, survivor: None }));
        assert!(cluster.vm("web").last_epoch > Epoch(1));
        let to = Destination::of(&vm("web"), cluster.vm("web"), NodeId(2));
        let Destination::Lacks { ask: Some(ask), .. } = to else { panic!("{to:?}") };
        assert_eq!(ask.epoch, Epoch(1));
    }
}
