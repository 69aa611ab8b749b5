//! Applies changes of standby hosts, and their prefetch reports.

use blixard_model::{Epoch, GenerationNumber, NodeId, VmId};

use super::ApplyContext;
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Deletion, EventKind, Feature, Role, Run, cut_reason};

/// A standby host's report on whether it prefetched a VM's closure.
#[derive(Clone, Copy)]
pub(super) struct PrefetchResult<'a> {
    pub(super) generation: GenerationNumber,
    pub(super) last_error: Option<&'a str>,
}

impl ClusterState {
    /// Sets or clears the host that prefetches a VM's closure. Before state machine version 10, the VM must be placed.
    pub(super) fn set_standby(
        &mut self,
        id: &VmId,
        epoch: Epoch,
        standby: Option<NodeId>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.existing_vm(id)?;
        if vm.deletion == Deletion::Requested {
            return Err(Rejection::BeingDeleted { vm: id.clone() });
        }
        match vm.run {
            Run::Placed { node: host, epoch: at, .. } if at != epoch => {
                return Err(Rejection::OtherEpoch { vm: id.clone(), node: host, epoch });
            }
            Run::Placed { node: host, .. } if standby == Some(host) => {
                return Err(Rejection::StillPlaced { vm: id.clone(), host, epoch });
            }
            Run::Unplaced { .. } if !self.has(Feature::SpareCopies) || epoch != vm.last_epoch => {
                return Err(Rejection::NotPlaced { vm: id.clone() });
            }
            Run::Placed { .. } | Run::Unplaced { .. } => {}
        }
        if let Some(node) = standby {
            let known = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
            if !known.roles.contains(&Role::Host) {
                return Err(Rejection::NotAHost { node });
            }
        }
        if vm.standbys.next.as_ref().map(|next| next.node) == standby {
            return Ok(Outcome::Unchanged);
        }
        if let Some(vm) = self.vms.get_mut(id) {
            match standby {
                Some(node) => vm.standbys.appoint(node, epoch, vm.target),
                None => vm.standbys = <_>::default(),
            }
        }
        self.note(context, EventKind::StandbySet { vm: id.clone(), node: standby });
        Ok(context.changed())
    }

    /// Records that a standby host has prefetched a generation, or why it failed.
    pub(super) fn record_standby_copy(
        &mut self,
        id: &VmId,
        node: NodeId,
        epoch: Epoch,
        PrefetchResult { generation, last_error }: PrefetchResult<'_>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let vm = self.vms.get_mut(id).ok_or_else(|| Rejection::UnknownVm { vm: id.clone() })?;
        let appointed = vm.standbys.of(node, epoch).filter(|_| vm.generations.contains_key(&generation));
        let standby = appointed.ok_or_else(|| Rejection::OtherEpoch { vm: id.clone(), node, epoch })?;
        let last_error = last_error.map(|last_error| cut_reason(last_error).to_owned());
        let known = standby.has.contains(&generation);
        if standby.last_error == last_error && known == last_error.is_none() {
            return Ok(Outcome::Unchanged);
        }
        if last_error.is_none() {
            standby.has.retain(|generation| vm.generations.contains_key(generation));
            standby.has.insert(generation);
        }
        standby.last_error.clone_from(&last_error);
        vm.standbys.relieve(vm.target);
        self.note(context, EventKind::Prefetched { vm: id.clone(), node, generation, last_error });
        Ok(context.changed())
    }
}
