//! Claims: resources that are fixed in a runner at evaluation and that only one VM may have.
//!
//! They are unique across the cluster, not just on a host, so that any VM can be placed on any host. A VM holds the
//! claims of its target generation, and those of its running generation until that run ends.

use std::collections::BTreeMap;

use blixard_types::spec::Claim;
use blixard_types::{Spec, VmId};

use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Deletion, Feature, Vm};

impl ClusterState {
    /// The exclusive resources (claims) of these specs, such as MAC addresses, that another VM holds.
    pub(crate) fn claim_conflicts(&self, defined: &BTreeMap<&VmId, &Spec>) -> Vec<Rejection> {
        let mut found = Vec::new();
        if defined.values().all(|spec| spec.claims().is_empty()) {
            return found;
        }
        let mut owners: BTreeMap<Claim, &VmId> = BTreeMap::new();
        for (id, vm) in &self.vms {
            let target = if defined.contains_key(id) { None } else { self.wanted_spec(vm) };
            let specs = target.into_iter().chain(self.running_spec(vm));
            owners.extend(specs.flat_map(Spec::claims).map(|claim| (claim, id)));
        }
        for (&id, spec) in defined {
            for claim in spec.claims() {
                let rival = owners.get(&claim).copied().filter(|&owner| owner != id).filter(|&owner| {
                    // The replicas of a group share its published ports.
                    let is_shared = matches!(claim, Claim::Port(..))
                        && (self.future_workload(self.owner_of(owner)) == self.future_workload(id)
                            || self.passes_port(owner, id, &claim));
                    !is_shared && !self.take_turns(owner, id)
                });
                if let Some(owner) = rival.cloned() {
                    found.push(Rejection::Claimed { vm: id.clone(), claim: claim.stored_text(), owner });
                } else {
                    owners.insert(claim, id);
                }
            }
        }
        found
    }

    /// Whether the claims of other VMs allow a VM to roll back from the spec `now` to the spec `then`. Many VMs
    /// can roll back at once, so the full check is avoided where possible: no other VM targets the claims of `now`,
    /// although one may still run an older generation with them.
    pub(crate) fn can_reclaim(&self, id: &VmId, now: &Spec, then: &Spec) -> bool {
        let claims = then.claims();
        let goes_on = |vm: &Vm| {
            vm.deletion != Deletion::Keep || vm.run.generation().is_some_and(|runs| runs != vm.target)
        };
        let others = self.vms.iter().filter(|&(other, vm)| other != id && goes_on(vm));
        let mut theirs = others.filter_map(|(_, vm)| self.running_spec(vm));
        let free = claims.is_subset(&now.claims()) && theirs.all(|spec| spec.claims().is_disjoint(&claims));
        free || self.claim_conflicts(&BTreeMap::from([(id, then)])).is_empty()
    }

    /// Whether a published port passes from an outgoing VM to another. Both keep it if the deployment fails.
    fn passes_port(&self, from: &VmId, to: &VmId, claim: &Claim) -> bool {
        let has_it = |id| {
            self.vms
                .get(id)
                .and_then(|vm| self.target_spec(vm))
                .is_some_and(|spec| spec.claims().contains(claim))
        };
        self.has(Feature::Handovers)
            && from.tenant() == to.tenant()
            && (self.is_outgoing(from) || has_it(from) && has_it(to))
    }

    fn wanted_spec(&self, vm: &Vm) -> Option<&Spec> {
        self.target_spec(vm).filter(|_| vm.deletion == Deletion::Keep)
    }

    /// The spec of the generation that the VM runs. Until its host has reported, this is the generation that it should
    /// run.
    fn running_spec(&self, vm: &Vm) -> Option<&Spec> {
        vm.run.host()?;
        match vm.run.generation() {
            Some(generation) => self.specs.get(&vm.generations.get(&generation)?.spec),
            None => self.target_spec(vm),
        }
    }
}

#[cfg(test)]
mod tests;
