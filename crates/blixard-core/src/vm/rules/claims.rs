//! Claims: resources that are fixed in a runner at evaluation and that only one VM may have.
//!
//! They are unique across the cluster, so that any VM can be placed on any host. The exception is a claim that concerns
//! only a host, between VMs that are meant for different hosts; placement then keeps those apart. A VM holds the claims of
//! its target generation, and those of its running generation until that run ends.

use std::collections::BTreeMap;

use blixard_model::definition::{Claim, Constraint};
use blixard_model::{Definition, VmId};

use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Deletion, Feature, Vm, concerns_one_host};

/// Whether two VMs may both have a claim, provided that no host has a default bridge.
pub(crate) fn may_share(claim: &Claim, first: &Definition, second: &Definition) -> bool {
    concerns_one_host(first, claim)
        && concerns_one_host(second, claim)
        && are_for_different_hosts(first, second)
}

/// Whether different hosts declare the VMs in their `microvm.vms`, or no host can meet the constraints of both.
fn are_for_different_hosts(first: &Definition, second: &Definition) -> bool {
    let hosts = first.runner.declared_in.clone().zip(second.runner.declared_in.clone());
    let has_contradiction =
        |constraint| second.placement.constraints.iter().any(|other| contradict(constraint, other));
    hosts.is_some_and(|(host, other)| host != other)
        || first.placement.constraints.iter().any(has_contradiction)
}

fn contradict(first: &Constraint, second: &Constraint) -> bool {
    // A constraint treats all values that it does not list alike, and no label can have this one.
    const UNLISTED: &str = "\0";
    let listed = first.values.iter().chain(&second.values).map(|value| Some(value.as_str()));
    let mut values = listed.chain([None, Some(UNLISTED)]);
    first.label == second.label && !values.any(|value| first.holds(value) && second.holds(value))
}

impl ClusterState {
    /// The exclusive resources (claims) of these specs, such as MAC addresses, that another VM holds.
    pub(crate) fn claim_conflicts(&self, defined: &BTreeMap<&VmId, &Definition>) -> Vec<Rejection> {
        let mut found = Vec::new();
        if defined.values().all(|spec| spec.claims().is_empty()) {
            return found;
        }
        let mut owners: BTreeMap<Claim, Vec<(&VmId, &Definition)>> = BTreeMap::new();
        for (id, vm) in &self.vms {
            let target = if defined.contains_key(id) { None } else { self.wanted_spec(vm) };
            for spec in target.into_iter().chain(self.running_spec(vm)) {
                for claim in spec.claims() {
                    owners.entry(claim).or_default().push((id, spec));
                }
            }
        }
        let has_bridge = self.has_default_bridge();
        for (&id, &spec) in defined {
            for claim in spec.claims() {
                let is_port = matches!(claim, Claim::Port(..));
                let is_per_host = self.has(Feature::HostClaims) && !is_port;
                let is_on_bridge = has_bridge && matches!(claim, Claim::Mac(_));
                let is_rival = |&&(owner, other): &&(&VmId, &Definition)| {
                    // The replicas of a group share its published ports.
                    let is_shared = if is_port {
                        self.future_workload(self.owner_of(owner)) == self.future_workload(id)
                            || self.passes_port(owner, id, &claim)
                    } else {
                        // A VM that runs with an older spec keeps the claim only on its host, until it stops.
                        let other = defined
                            .get(owner)
                            .filter(|next| next.claims().contains(&claim))
                            .unwrap_or(&other);
                        // A bridge that came later must not block the deployment that ends the conflict.
                        let is_old = || self.has_claim(id, &claim) && self.has_claim(owner, &claim);
                        is_per_host
                            && (!is_on_bridge || is_old())
                            && may_share(&claim, spec, other)
                            && !self.are_on_one_host(owner, id)
                    };
                    owner != id && !is_shared && !self.are_exclusive(owner, id)
                };
                // The owners of any other claim have agreed with each other, so the last one stands for all.
                let compared = if is_per_host { usize::MAX } else { 1 };
                let mut others = owners.get(&claim).into_iter().flatten().rev().take(compared);
                if let Some(&(owner, _)) = others.find(is_rival) {
                    let owner = owner.clone();
                    found.push(Rejection::Claimed { vm: id.clone(), claim: claim.stored_text(), owner });
                } else {
                    owners.entry(claim).or_default().push((id, spec));
                }
            }
        }
        found
    }

    fn has_claim(&self, id: &VmId, claim: &Claim) -> bool {
        let spec = self.vms.get(id).and_then(|vm| self.wanted_spec(vm));
        spec.is_some_and(|spec| spec.claims().contains(claim))
    }

    /// One of them would have to give way, and it may be unable to leave.
    fn are_on_one_host(&self, first: &VmId, second: &VmId) -> bool {
        self.is_placed(first) && self.placed_on(first) == self.placed_on(second)
    }

    /// Whether any host attaches the taps that name no bridge to one of its own, which may lead to a LAN.
    fn has_default_bridge(&self) -> bool {
        let mut sessions = self.nodes.values().filter_map(|node| node.session.as_ref());
        sessions.any(|session| session.facts.settings().bridge.is_some())
    }

    /// Whether the claims of other VMs allow a VM to roll back from the spec `now` to the spec `then`. Many VMs
    /// can roll back at once, so the full check is avoided where possible: no other VM targets the claims of `now`,
    /// although one may still run an older generation with them.
    pub(crate) fn can_reclaim(&self, id: &VmId, now: &Definition, then: &Definition) -> bool {
        let claims = then.claims();
        let runs_older_spec = |vm: &Vm| {
            vm.deletion != Deletion::Keep || vm.run.generation().is_some_and(|runs| runs != vm.target)
        };
        let others = self.vms.iter().filter(|&(other, vm)| other != id && runs_older_spec(vm));
        let mut other_specs = others.filter_map(|(_, vm)| self.running_spec(vm));
        let free =
            claims.is_subset(&now.claims()) && other_specs.all(|spec| spec.claims().is_disjoint(&claims));
        free || self.claim_conflicts(&BTreeMap::from([(id, then)])).is_empty()
    }

    /// Whether a published port passes from an outgoing VM to another. Both keep it if the deployment fails.
    fn passes_port(&self, from: &VmId, to: &VmId, claim: &Claim) -> bool {
        let has_claim = |id| self.target_spec_of(id).is_some_and(|spec| spec.claims().contains(claim));
        self.has(Feature::Handovers)
            && from.tenant() == to.tenant()
            && (self.is_outgoing(from) || has_claim(from) && has_claim(to))
    }

    fn wanted_spec(&self, vm: &Vm) -> Option<&Definition> {
        if vm.deletion == Deletion::Keep { self.target_spec(vm) } else { None }
    }

    /// The spec of the generation that the VM runs. Until its host has reported, this is the generation that it should
    /// run.
    fn running_spec(&self, vm: &Vm) -> Option<&Definition> {
        vm.run.host()?;
        self.generation_spec(vm, vm.run.generation().unwrap_or(vm.target))
    }
}

#[cfg(test)]
mod tests;
