//! Prefetching for a move. A VM is stopped only once its destination has its closure, so the downtime does not include
//! the transfer.
//!
//! Out of scope: which VMs move ([`crate::scheduler::drain`], [`crate::scheduler::rebalance::execute`]) and where they
//! go ([`crate::scheduler`]).

use blixard_model::{NodeId, VmId};

use crate::model::{ClosurePresence, Vm};
use crate::scheduler::StandbyChange;

/// Whether the destination of a move has the VM's closure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Destination {
    Ready,
    Lacks {
        /// The request that makes the destination host prefetch the closure, unless it was already made.
        ask: Option<StandbyChange>,
        /// Why the host last failed to prefetch the VM's closure. The prefetch is retried.
        last_error: Option<String>,
    },
}

impl Destination {
    /// The status of the host that a VM would move to.
    pub(crate) fn of(id: &VmId, vm: &Vm, to: NodeId) -> Self {
        if vm.closure_at(to) == ClosurePresence::Yes {
            return Self::Ready;
        }
        let appointed = vm.standbys.next.as_ref().filter(|next| next.node == to);
        let ask = StandbyChange { vm: id.clone(), epoch: vm.current_epoch(), node: Some(to) };
        Self::Lacks {
            ask: appointed.is_none().then_some(ask),
            last_error: appointed.and_then(|appointed| appointed.last_error.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::definition::OnPartition;
    use blixard_model::{Epoch, Incarnation};

    use super::*;
    use crate::fixture::{Cluster, place, report, running, spec, vm};
    use crate::model::HealthStatus;
    use crate::model::command::{Command, FenceCommand};

    #[test]
    fn prefetch_uses_running_epoch_after_recovery() {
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
