//! What the policy permits: the roles of a caller, and each tenant's quota and `allow`.
//!
//! A quota or `allow` refuses only what a change adds. So a stricter policy never stops a VM, and never prevents the
//! deployment that would bring a tenant within its limits.

use std::collections::BTreeMap;

use blixard_model::{Definition, NodeName, TenantName, VmId};

use super::state::{HostResource, Policy, QuotaResource, TenantRole};
use crate::ingress::state::IngressPolicy;
use crate::model::rejection::AccessRejection;
use crate::model::{ClusterState, Principal, StepPhase, first_name};

impl ClusterState {
    /// The access control that results from a policy. One that concerns only other features does not turn it on.
    pub fn access_policy_after(&self, policy: &Policy) -> Option<Policy> {
        let access = Policy {
            backup_repositories: BTreeMap::new(),
            backup: None,
            ingress: IngressPolicy::default(),
            gitops: BTreeMap::new(),
            notifications: BTreeMap::new(),
            ..policy.clone()
        };
        let concerns_others = access != *policy
            || !(self.data.policy.is_empty() && self.ingress.policy.is_empty())
            || !(self.gitops.is_empty() && self.receivers.is_empty());
        let stays_off = self.access.policy.is_none() && concerns_others && access == Policy::default();
        (!stays_off).then_some(access)
    }

    /// Whether applying the policy would change nothing.
    pub fn has_policy(&self, policy: &Policy) -> bool {
        self.access.policy == self.access_policy_after(policy)
            && self.data.policy == policy.backups()
            && self.ingress.policy == policy.ingress
            && self.gitops.iter().map(|(name, tracker)| (name, &tracker.policy)).eq(&policy.gitops)
            && self
                .receivers
                .iter()
                .map(|(name, receiver)| (name, &receiver.policy))
                .eq(&policy.notifications)
    }

    /// Whether a node needs an admin's approval to take this name, because rights come with it.
    pub fn reserves(&self, name: &NodeName) -> bool {
        self.access.policy.as_ref().is_some_and(|policy| policy.reserves(name))
            || self.ingress.policy.nodes.as_ref().is_some_and(|names| names.contains(name))
    }

    /// The server has checked the caller too, but a policy that demotes the caller may have been committed since.
    pub(crate) fn check_admin(&self, by: Option<Principal>) -> Result<(), AccessRejection> {
        by.filter(|by| !self.grants(*by).admin).map_or(Ok(()), |by| Err(AccessRejection::NotAdmin { by }))
    }

    /// Checks `allow` and the quotas for these VMs, as if they replaced the VMs with the same names.
    /// Names the first resource that the VMs add against the policy.
    pub fn check_tenant_limits(&self, defined: &BTreeMap<&VmId, &Definition>) -> Result<(), AccessRejection> {
        crate::rules::refuse_first(self.exceeded_limits(defined))
    }

    /// Everything that [`Self::check_tenant_limits`] would refuse.
    pub(crate) fn exceeded_limits(&self, defined: &BTreeMap<&VmId, &Definition>) -> Vec<AccessRejection> {
        let Some(policy) = &self.access.policy else { return Vec::new() };
        let mut quotas = BTreeMap::new();
        let mut found = Vec::new();
        for (&id, spec) in defined {
            let Some(tenant) = policy.tenants.get(id.tenant()) else { continue };
            quotas.insert(id.tenant(), tenant.quota);
            // A second instance may have what its VM has.
            let owner = first_name(id).filter(|owner| self.has_surge_strategy(owner));
            let current = self.vms.get(owner.as_ref().unwrap_or(id)).and_then(|vm| self.target_spec(vm));
            let held = current.map_or_default(|current| HostResource::of(id, current));
            let wanted = HostResource::of(id, spec).into_iter();
            let refused =
                wanted.filter(|resource| !tenant.allow.permits(resource) && !held.contains(resource));
            found.extend(refused.map(|resource| AccessRejection::NotAllowed { vm: id.clone(), resource }));
        }
        if quotas.is_empty() {
            return found;
        }
        let selected = |tenant: &TenantName| quotas.contains_key(tenant);
        let before = self.use_after(&BTreeMap::new(), selected, true);
        let peaks = self.use_after(defined, selected, true);
        let is_turn =
            defined.keys().all(|id| self.open_step(id).is_some_and(|step| step.phase == StepPhase::Waiting));
        for (tenant, after) in self.use_after(defined, selected, false) {
            let [before, peak] = [&before, &peaks].map(|uses| uses.get(&tenant).copied().unwrap_or_default());
            for resource in QuotaResource::ALL {
                let Some(quota) = quotas.get(&tenant).and_then(|limits| limits.of(resource)) else {
                    continue;
                };
                let [before, peak, after] = [before, peak, after].map(|used| used.of(resource));
                // A failed deployment keeps its retiring VMs. If a tenant above its quota could still count on their
                // removal, each failure would raise its use.
                let wanted = if after > quota || before <= quota || is_turn { after } else { peak };
                if wanted > quota && peak > before {
                    found.push(AccessRejection::QuotaExceeded {
                        tenant: tenant.clone(),
                        resource,
                        wanted,
                        quota,
                    });
                }
            }
        }
        found
    }

    /// Checks that the caller may deploy each of these VMs.
    pub(crate) fn check_deployer<'a>(
        &self,
        vms: impl IntoIterator<Item = &'a VmId>,
        by: Option<Principal>,
    ) -> Result<(), AccessRejection> {
        let (Some(by), Some(_)) = (by, &self.access.policy) else { return Ok(()) };
        let grants = self.grants(by);
        match vms.into_iter().map(VmId::tenant).find(|tenant| !grants.has(tenant, TenantRole::Deployer)) {
            Some(tenant) => Err(AccessRejection::NotDeployer { by, tenant: tenant.clone() }),
            None => Ok(()),
        }
    }
}
