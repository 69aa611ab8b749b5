//! Applies the commands for the policy and for API tokens.

use blixard_model::Sha256Hash;

use super::state::{
    API_TOKEN_NOTE_MAX_BYTES, API_TOKEN_REMEMBERED_MS, API_TOKEN_TTL_MAX_MS, API_TOKENS_MAX, ApiToken, Policy,
};
use crate::apply::ApplyContext;
use crate::model::command::{AccessCommand, Outcome};
use crate::model::rejection::{AccessRejection, Rejection};
use crate::model::{ClusterState, EventKind, Feature, Principal};
use crate::time::UnixMillis;

impl ClusterState {
    pub(crate) fn change_access(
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
                self.check_backup_policy(&policy.backups())?;
                Ok(self.apply_policy(policy, context))
            }
            AccessCommand::CreateToken { hash, user, ttl_ms, note } => {
                self.check_admin(context.by)?;
                let expires = expiry(*ttl_ms, context)?;
                let token = ApiToken {
                    user: *user,
                    created: context.at,
                    expires,
                    note: note.clone(),
                    last_used: None,
                };
                Ok(self.create_api_token(*hash, token, context)?)
            }
            AccessCommand::RevokeToken { hash } => {
                let user = self.own_token(*hash, context)?.user;
                self.access.tokens.remove(hash);
                self.note(context, EventKind::ApiTokenRevoked { user });
                Ok(context.changed())
            }
            AccessCommand::RenewToken { hash, ttl_ms } => Ok(self.renew_api_token(*hash, *ttl_ms, context)?),
            AccessCommand::RecordTokenUse { hash } => {
                let present = self.present(context.at);
                let Some(token) = self.access.tokens.get_mut(hash) else { return Ok(Outcome::Unchanged) };
                token.last_used =
                    token.last_used.filter(|used| !used.is_future(present)).max(Some(context.at));
                Ok(context.changed())
            }
        }
    }

    /// A token that the caller may revoke or renew.
    fn own_token(&self, hash: Sha256Hash, context: ApplyContext) -> Result<&ApiToken, AccessRejection> {
        let token = self.access.tokens.get(&hash).ok_or(AccessRejection::UnknownToken)?;
        if context.by != Some(Principal::Named { user: token.user }) {
            self.check_admin(context.by)?;
        }
        Ok(token)
    }

    fn renew_api_token(
        &mut self,
        hash: Sha256Hash,
        ttl_ms: u64,
        context: ApplyContext,
    ) -> Result<Outcome, AccessRejection> {
        let token = self.own_token(hash, context)?;
        let user = token.user;
        let wanted = expiry(ttl_ms, context)?;
        if context.at >= token.expires {
            return Err(AccessRejection::TokenExpired { user });
        }
        let limit = self.access.renewable_until(token).ok_or(AccessRejection::RenewalOff { user })?;

        if wanted <= token.expires {
            return Ok(Outcome::Unchanged);
        }
        if limit <= token.expires {
            return Err(AccessRejection::RenewalLimit { user });
        }
        self.access.tokens.entry(hash).and_modify(|token| token.expires = wanted.min(limit));
        self.note(context, EventKind::ApiTokenRenewed { user });
        Ok(context.changed())
    }

    fn apply_policy(&mut self, policy: &Policy, context: ApplyContext) -> Outcome {
        if self.has_policy(policy) {
            return Outcome::Unchanged;
        }
        self.access.tokens.retain(|_, token| policy.keeps(token.user));
        self.access.policy = self.access_policy_after(policy);
        self.set_backup_policy(policy.backups(), context);
        self.set_ingress_policy(&policy.ingress, context);
        self.set_gitops_policy(&policy.gitops, context);
        self.set_receivers(&policy.notifications);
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
}

/// When a token with this lifetime expires.
fn expiry(ttl_ms: u64, context: ApplyContext) -> Result<UnixMillis, AccessRejection> {
    let is_valid = (1..=API_TOKEN_TTL_MAX_MS).contains(&ttl_ms);
    if is_valid { Ok(context.at.plus(ttl_ms)) } else { Err(AccessRejection::TokenLifetime { ttl_ms }) }
}

#[cfg(test)]
mod tests;
