//! Applies the commands for secrets. Every secret that a VM can be started with exists.
//!
//! A rotation of the cluster key takes effect in one entry. Each secret names its earlier key until a later entry
//! re-encrypts it, so the state is usable after every entry, and another rotation may begin at any time.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{SecretId, Sha256Hash};

use crate::apply::ApplyContext;
use crate::model::command::{Outcome, SecretCommand, ValueCommand};
use crate::model::rejection::{Rejection, SecretRejection};
use crate::model::{
    ClusterState, EventKind, Feature, Generated, SECRETS_MAX, SECRETS_MAX_BYTES, Secret, Secrets,
};
use crate::rollout::apply::secret::Reason;

impl ClusterState {
    pub(crate) fn change_secret(
        &mut self,
        command: &SecretCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(Feature::Secrets) {
            return Err(SecretRejection::Unsupported.into());
        }
        match command {
            SecretCommand::AdoptKey { .. } if self.secrets.key.is_some() => Ok(Outcome::Unchanged),
            SecretCommand::AdoptKey { fingerprint } => {
                self.secrets.key = Some(*fingerprint);
                Ok(context.changed())
            }
            SecretCommand::Set { id, ciphertext } => {
                self.set_secret(id, ciphertext, self.secrets.first_key.or(self.secrets.key), context)
            }
            SecretCommand::SetWithKey { id, ciphertext, key } => {
                self.check_rotation_supported()?;
                self.set_secret(id, ciphertext, Some(*key), context)
            }
            SecretCommand::RotateKey { fingerprint } => self.rotate_key(*fingerprint, context),
            SecretCommand::Reencrypt { id, ciphertext, key } => self.reencrypt(id, ciphertext, *key, context),
            SecretCommand::RotateApiKey { fingerprint } => self.rotate_api_key(*fingerprint, context),
            SecretCommand::Change(command) if self.has(Feature::SecretRollouts) => {
                self.change_value(command, context)
            }
            SecretCommand::Change(_) => Err(SecretRejection::Unsupported.into()),
            SecretCommand::Delete { id } => {
                if let Some(vm) = self.secret_users(id).into_iter().next() {
                    return Err(SecretRejection::InUse { id: id.clone(), vm }.into());
                }
                self.check_not_for_backups(id)?;
                self.check_not_for_automation(id)?;
                self.check_not_for_certificates(id)?;
                self.secrets.values.remove(id).ok_or_else(|| SecretRejection::Unknown { id: id.clone() })?;
                self.secrets.previous.remove(id);
                self.secrets.staged.remove(id);
                self.secrets.changes.remove(id);
                self.note_secret(context, EventKind::SecretDeleted { secret: id.clone() });
                Ok(context.changed())
            }
        }
    }

    fn set_secret(
        &mut self,
        id: &SecretId,
        ciphertext: &str,
        key: Option<Sha256Hash>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let secret = self.new_value(id, ciphertext, key, context)?;
        let old = self.secrets.values.get(id);
        // Setting a generated value confirms it for restores.
        if old.is_some_and(|old| old.ciphertext == ciphertext && old.generated.is_none()) {
            return Ok(Outcome::Unchanged);
        }
        let version = old.map_or(1, |old| old.version.saturating_add(1));
        let secret = Secret { version, ..secret };
        let values = BTreeMap::from([(id.clone(), secret)]);
        check_room(&self.secrets.values, &values)?;
        if self.has(Feature::SecretRollouts) {
            self.roll_out_secrets(values, &Reason::Set, context);
            return Ok(context.changed());
        }
        self.secrets.values.extend(values);
        self.retry_certificates(id);
        self.note_secret(context, EventKind::SecretSet { secret: id.clone(), version });
        for vm in self.restarted_by_secret(id) {
            // Only stopped and deleted VMs reject a restart, and the list has neither.
            let _ = self.restart_vm(&vm, context);
        }
        Ok(context.changed())
    }

    fn new_value(
        &self,
        id: &SecretId,
        ciphertext: &str,
        key: Option<Sha256Hash>,
        context: ApplyContext,
    ) -> Result<Secret, SecretRejection> {
        if self.secrets.key.is_none() {
            return Err(SecretRejection::NoKey);
        }
        if key != self.secrets.key {
            return Err(SecretRejection::KeyChanged { id: id.clone() });
        }
        Ok(Secret {
            ciphertext: ciphertext.to_owned(),
            earlier_key: None,
            version: 0,
            at: context.at,
            by: context.by,
            generated: None,
            origin: None,
            is_restored: false,
        })
    }

    fn change_value(&mut self, command: &ValueCommand, context: ApplyContext) -> Result<Outcome, Rejection> {
        match command {
            ValueCommand::Stage { id, ciphertext, key } => {
                let staged =
                    BTreeMap::from([(id.clone(), self.new_value(id, ciphertext, Some(*key), context)?)]);
                check_room(&self.secrets.staged, &staged)?;
                self.secrets.staged.extend(staged);
            }
            ValueCommand::Discard { id } => {
                if self.secrets.staged.remove(id).is_none() {
                    return Err(SecretRejection::NotStaged { id: id.clone() }.into());
                }
            }
            ValueCommand::Create { .. } if !self.has(Feature::GeneratedSecrets) => {
                return Err(SecretRejection::Unsupported.into());
            }
            ValueCommand::Create { id, generated, .. } if self.secrets.values.contains_key(id) => {
                let is_needed_now = *generated == Generated::AfterData && self.has(Feature::SecretOrigin);
                match self.secrets.values.get_mut(id).map(|secret| &mut secret.generated) {
                    Some(stored @ Some(Generated::Replaceable)) if is_needed_now => {
                        *stored = Some(*generated);
                    }
                    _ => return Ok(Outcome::Unchanged),
                }
            }
            ValueCommand::Create { id, ciphertext, key, generated } => {
                let value = self.new_value(id, ciphertext, Some(*key), context)?;
                let values = BTreeMap::from([(id.clone(), Secret { generated: Some(*generated), ..value })]);
                check_room(&self.secrets.values, &values)?;
                self.roll_out_secrets(values, &Reason::Set, context);
            }
            ValueCommand::Apply { ids } => self.apply_staged(ids, context)?,
            ValueCommand::Rollback { id, confirm } => {
                let current =
                    self.secrets.values.get(id).ok_or_else(|| SecretRejection::Unknown { id: id.clone() })?;
                // Two operators who react to the same failure must not bring the bad value back.
                if current.is_restored && !confirm {
                    return Err(SecretRejection::AlreadyRolledBack { id: id.clone() }.into());
                }
                let previous = self.secrets.previous.get(id).cloned();
                let previous = previous.ok_or_else(|| SecretRejection::NoPrevious { id: id.clone() })?;
                let values = BTreeMap::from([(id.clone(), previous)]);
                check_room(&self.secrets.values, &values)?;
                self.roll_out_secrets(values, &Reason::Rollback, context);
            }
        }
        Ok(context.changed())
    }

    fn apply_staged(
        &mut self,
        ids: &BTreeSet<SecretId>,
        context: ApplyContext,
    ) -> Result<(), SecretRejection> {
        let mut values = BTreeMap::new();
        for id in ids {
            if let Some(first) = ids.first().filter(|first| first.tenant() != id.tenant()) {
                return Err(SecretRejection::SeveralTenants { first: first.clone(), other: id.clone() });
            }
            let staged =
                self.secrets.staged.get(id).ok_or_else(|| SecretRejection::NotStaged { id: id.clone() })?;
            if self.secrets.values.get(id).is_none_or(|current| current.ciphertext != staged.ciphertext) {
                values.insert(id.clone(), staged.clone());
            }
        }
        check_room(&self.secrets.values, &values)?;
        self.secrets.staged.retain(|id, _| !ids.contains(id));
        self.roll_out_secrets(values, &Reason::Set, context);
        Ok(())
    }

    fn note_secret(&mut self, context: ApplyContext, kind: EventKind) {
        if self.has(Feature::SecretEvents) {
            self.note(context, kind);
        }
    }

    /// Returns the current cluster key if the rotation may begin.
    fn admit_key_rotation(&self, context: ApplyContext) -> Result<Sha256Hash, Rejection> {
        self.check_key_rotation()?;
        self.check_admin(context.by)?;
        Ok(self.secrets.key.ok_or(SecretRejection::NoKey)?)
    }

    pub(crate) fn rotate_key(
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
    pub(crate) fn reencrypt(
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
    pub(crate) fn rotate_api_key(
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

/// Checks the limits of `stored` after `new` has been added to it.
fn check_room(
    stored: &BTreeMap<SecretId, Secret>,
    new: &BTreeMap<SecretId, Secret>,
) -> Result<(), SecretRejection> {
    let all = stored.iter().filter(|(id, _)| !new.contains_key(id)).chain(new);
    let bytes: usize = all.clone().map(|(_, secret)| secret.ciphertext.len()).sum();
    let is_full = all.count() > SECRETS_MAX || bytes > SECRETS_MAX_BYTES;
    match new.keys().next() {
        Some(id) if is_full => Err(SecretRejection::Full { id: id.clone() }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
