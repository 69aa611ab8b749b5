//! Applies the commands for the policy and for API tokens, and checks deployments against the policy.
//!
//! A quota or `allow` refuses only what a change adds. So a stricter policy never stops a VM, and never prevents the
//! deployment that would bring a tenant within its limits.

use std::collections::BTreeMap;

use blixard_types::{Sha256Hash, Spec, TenantName, VmId};

use super::ApplyContext;
use crate::model::access::{
    API_TOKEN_NOTE_MAX_BYTES, API_TOKEN_REMEMBERED_MS, API_TOKEN_TTL_MAX_MS, API_TOKENS_MAX, ApiToken,
    HostResource, Policy, QuotaResource, TenantRole,
};
use crate::model::command::{AccessCommand, Deploy, Outcome};
use crate::model::rejection::{AccessRejection, Rejection};
use crate::model::{ClusterState, EventKind, Feature, Principal, StepPhase};
use crate::time::UnixMillis;

impl ClusterState {
    pub(super) fn change_access(
        &mut self,
        command: &AccessCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(Feature::AccessControl) {
            return Err(AccessRejection::Unsupported.into());
        }
        match command {
            AccessCommand::ApplyPolicy { policy } => {
                self.check_admin(context.by)?;
                Ok(self.apply_policy(policy, context))
            }
            AccessCommand::CreateToken { hash, user, ttl_ms, note } => {
                self.check_admin(context.by)?;
                if !(1..=API_TOKEN_TTL_MAX_MS).contains(ttl_ms) {
                    return Err(AccessRejection::TokenLifetime { ttl_ms: *ttl_ms }.into());
                }
                let expires = UnixMillis(context.at.0.saturating_add(*ttl_ms));
                let token = ApiToken { user: *user, created: context.at, expires, note: note.clone() };
                Ok(self.create_api_token(*hash, token, context)?)
            }
            AccessCommand::RevokeToken { hash } => {
                let user = self.access.tokens.get(hash).ok_or(AccessRejection::UnknownToken)?.user;
                if context.by != Some(Principal::Named { user }) {
                    self.check_admin(context.by)?;
                }
                self.access.tokens.remove(hash);
                self.note(context, EventKind::ApiTokenRevoked { user });
                Ok(context.changed())
            }
        }
    }

    /// The server has checked the caller too, but a policy that demotes the caller may have been committed since.
    pub(super) fn check_admin(&self, by: Option<Principal>) -> Result<(), AccessRejection> {
        by.filter(|by| !self.grants(*by).admin).map_or(Ok(()), |by| Err(AccessRejection::NotAdmin { by }))
    }

    fn apply_policy(&mut self, policy: &Policy, context: ApplyContext) -> Outcome {
        if self.access.policy.as_ref() == Some(policy) {
            return Outcome::Unchanged;
        }
        self.access.tokens.retain(|_, token| policy.keeps(token.user));
        self.access.policy = Some(policy.clone());
        self.note(context, EventKind::PolicyApplied);
        let nodes: Vec<_> = self.nodes.iter().map(|(id, node)| (*id, node.name.clone())).collect();
        for (node, name) in nodes {
            // The scheduler learns of changed labels through events.
            if self.fix_labels(node) {
                self.note(context, EventKind::NodeRegistered { node, name });
            }
        }
        context.changed()
    }

    fn create_api_token(
        &mut self,
        hash: Sha256Hash,
        token: ApiToken,
        context: ApplyContext,
    ) -> Result<Outcome, AccessRejection> {
        let user = token.user;
        if !self.has_user(user) {
            return Err(AccessRejection::UnknownUser { user });
        }
        if token.note.len() > API_TOKEN_NOTE_MAX_BYTES || token.note.chars().any(char::is_control) {
            return Err(AccessRejection::TokenNote);
        }
        let tokens = &mut self.access.tokens;
        if tokens.contains_key(&hash) {
            return Err(AccessRejection::TokenKnown);
        }
        let is_valid = |token: &ApiToken| context.at < token.expires;
        if tokens.values().filter(|token| is_valid(token)).count() >= API_TOKENS_MAX {
            return Err(AccessRejection::TooManyTokens);
        }
        tokens.retain(|_, token| context.at.since(token.expires) < API_TOKEN_REMEMBERED_MS);
        if tokens.len() >= API_TOKENS_MAX {
            tokens.retain(|_, token| is_valid(token));
        }
        tokens.insert(hash, token);
        self.note(context, EventKind::ApiTokenCreated { user });
        Ok(context.changed())
    }

    /// Checks that the caller may deploy in each tenant of a deployment. This comes before all other checks, because
    /// their rejections describe the tenant's VMs, volumes and secrets.
    pub(super) fn check_deployer(
        &self,
        deploy: &Deploy,
        by: Option<Principal>,
    ) -> Result<(), AccessRejection> {
        let Some(by) = by.filter(|_| self.access.policy.is_some()) else { return Ok(()) };
        let grants = self.grants(by);
        let mut tenants = deploy.vms.iter().map(|one| one.vm.tenant());
        match tenants.find(|tenant| !grants.has(tenant, TenantRole::Deployer)) {
            Some(tenant) => Err(AccessRejection::NotDeployer { by, tenant: tenant.clone() }),
            None => Ok(()),
        }
    }

    /// Checks `allow` and the quotas for these VMs, as if they replaced the VMs with the same names.
    ///
    /// # Errors
    /// Names the first resource that the VMs add against the policy.
    pub fn check_tenant_limits(&self, defined: &BTreeMap<&VmId, &Spec>) -> Result<(), AccessRejection> {
        let Some(policy) = &self.access.policy else { return Ok(()) };
        let mut quotas = BTreeMap::new();
        for (&id, spec) in defined {
            let Some(tenant) = policy.tenants.get(id.tenant()) else { continue };
            quotas.insert(id.tenant(), tenant.quota);
            let current = self.vms.get(id).and_then(|vm| self.target_spec(vm));
            let held = current.map(|current| HostResource::of(id, current)).unwrap_or_default();
            let mut wanted = HostResource::of(id, spec).into_iter();
            if let Some(resource) = wanted.find(|one| !tenant.allow.permits(one) && !held.contains(one)) {
                return Err(AccessRejection::NotAllowed { vm: id.clone(), resource });
            }
        }
        if quotas.is_empty() {
            return Ok(());
        }
        let selected = |tenant: &TenantName| quotas.contains_key(tenant);
        let before = self.use_after(&BTreeMap::new(), selected, true);
        let peaks = self.use_after(defined, selected, true);
        let is_turn =
            defined.keys().all(|id| self.open_step(id).is_some_and(|step| step.phase == StepPhase::Waiting));
        for (tenant, after) in self.use_after(defined, selected, false) {
            let [before, peak] = [&before, &peaks].map(|uses| uses.get(&tenant).copied().unwrap_or_default());
            for resource in QuotaResource::ALL {
                let Some(quota) = quotas.get(&tenant).and_then(|one| one.of(resource)) else { continue };
                let [before, peak, after] = [before, peak, after].map(|used| used.of(resource));
                // A failed deployment keeps its retiring VMs. If a tenant above its quota could still count on their
                // removal, each failure would raise its use.
                let wanted = if after > quota || before <= quota || is_turn { after } else { peak };
                if wanted > quota && peak > before {
                    return Err(AccessRejection::QuotaExceeded { tenant, resource, wanted, quota });
                }
            }
        }
        Ok(())
    }
}
