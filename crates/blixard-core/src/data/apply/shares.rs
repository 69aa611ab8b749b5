//! Keeps a VM on the host in whose shared directories it has data.

use std::collections::BTreeSet;

use blixard_model::{NodeId, VmId};

use crate::apply::ApplyContext;
use crate::model::rejection::{DataRejection as Refused, Rejection};
use crate::model::{ClusterState, DataChange};

impl ClusterState {
    /// Records that a VM may have written to the shares of this host.
    pub(crate) fn record_share_host(&mut self, id: &VmId, node: NodeId, context: ApplyContext) {
        let spec = self.vms.get(id).and_then(|vm| self.spec_that_runs(vm).or_else(|| self.target_spec(vm)));
        let Some(spec) = spec.filter(|spec| spec.writable_shares().next().is_some()) else { return };
        let directories = self.local_shares(id, spec, node).into_iter().map(str::to_owned).collect();
        let id = self.owner_of(id).clone();
        if self.data.portable.contains_key(&node)
            && self.data.share_hosts.insert(id.clone(), node) != Some(node)
            && self.target_share_pin(&id).is_some()
        {
            self.note_data(&id, DataChange::Pinned { directories }, context);
        }
    }

    /// A host's first report pins the VMs that have run there before its upgrade.
    pub(super) fn record_portable(
        &mut self,
        node: NodeId,
        directories: &BTreeSet<String>,
        context: ApplyContext,
    ) {
        if self.data.portable.insert(node, directories.clone()).is_none() {
            let there = self.vms.iter().filter(|(_, vm)| vm.last_host == Some(node));
            for id in there.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
                self.record_share_host(&id, node, context);
            }
        }
    }

    pub(super) fn release_shares(
        &mut self,
        id: &VmId,
        to: Option<NodeId>,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        self.check_release(id, to)?;
        match to {
            Some(node) => self.data.share_hosts.insert(id.clone(), node),
            None => self.data.share_hosts.remove(id),
        };
        self.note_data(id, DataChange::Unpinned, context);
        Ok(())
    }

    /// Checks that a VM can leave its shares behind without an operation.
    pub fn check_release(&self, id: &VmId, to: Option<NodeId>) -> Result<(), Rejection> {
        let vm = self.existing_vm(id)?;
        if let Some(lost) = self.may_run_on_lost_host(vm).and_then(|node| self.nodes.get(&node)) {
            return Err(Refused::MayRun { vm: id.clone(), node: lost.name.clone() }.into());
        }
        if self.is_placed(id) {
            return Err(Refused::Changing { vm: id.clone() }.into());
        }
        to.map_or(Ok(()), |node| self.check_policy(id, vm, node))
    }
}
