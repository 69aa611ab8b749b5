//! Rotates the cluster key and the API's key.
//!
//! A rotation takes effect in one entry. Each secret names its earlier key until a later entry re-encrypts it, so the
//! state is usable after every entry, and another rotation may begin at any time.

use std::collections::BTreeSet;

use blixard_model::{SecretId, Sha256Hash};

use super::ApplyContext;
use crate::model::command::Outcome;
use crate::model::rejection::{Rejection, SecretRejection};
use crate::model::{ClusterState, EventKind, Secrets};

impl ClusterState {
    /// Returns the current cluster key if the rotation may begin.
    fn admit_key_rotation(&self, context: ApplyContext) -> Result<Sha256Hash, Rejection> {
        self.check_key_rotation()?;
        self.check_admin(context.by)?;
        Ok(self.secrets.key.ok_or(SecretRejection::NoKey)?)
    }

    pub(super) fn rotate_key(
        &mut self,
        key: Sha256Hash,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let old = self.admit_key_rotation(context)?;
        if old == key {
            return Ok(Outcome::Unchanged);
        }
        // Previous values are never re-encrypted, so only those that a rollout needs stay.
        let Secrets { values, previous, staged, changes, .. } = &mut self.secrets;
        previous.retain(|id, _| changes.contains_key(id));
        for secret in values.values_mut().chain(previous.values_mut()).chain(staged.values_mut()) {
            secret.earlier_key.get_or_insert(old);
        }
        self.secrets.first_key.get_or_insert(old);
        self.secrets.key = Some(key);
        self.registry.cluster_key_exposed = false;
        Ok(context.changed())
    }

    /// A secret that was set or deleted since the proposer read it has no earlier key, unless the key was rotated again.
    pub(super) fn reencrypt(
        &mut self,
        id: &SecretId,
        ciphertext: &str,
        key: Sha256Hash,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.check_rotation_supported()?;
        if self.secrets.key != Some(key) {
            return Err(SecretRejection::KeyChanged { id: id.clone() }.into());
        }
        let Some(secret) = self.secrets.values.get_mut(id).filter(|secret| secret.earlier_key.is_some())
        else {
            return Ok(Outcome::Unchanged);
        };
        (secret.ciphertext, secret.earlier_key) = (ciphertext.to_owned(), None);
        Ok(context.changed())
    }

    /// The tokens pin the old key. Its holder could collect their secrets, so they are revoked.
    pub(super) fn rotate_api_key(
        &mut self,
        key: Sha256Hash,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.admit_key_rotation(context)?;
        if self.secrets.api_key.replace(key) == Some(key) {
            return Ok(Outcome::Unchanged);
        }
        self.registry.api_key_exposed = false;
        let tokens = std::mem::take(&mut self.access.tokens);
        for user in tokens.values().map(|token| token.user).collect::<BTreeSet<_>>() {
            self.note(context, EventKind::ApiTokenRevoked { user });
        }
        Ok(context.changed())
    }
}
