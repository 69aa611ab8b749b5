//! Applies the commands for secrets. Every secret that a VM can be started with exists.

use blixard_types::{SecretId, Sha256Hash};

use super::ApplyContext;
use crate::model::command::{Outcome, SecretCommand};
use crate::model::rejection::{Rejection, SecretRejection};
use crate::model::{ClusterState, EventKind, Feature, SECRETS_MAX, SECRETS_MAX_BYTES, Secret};

impl ClusterState {
    pub(super) fn change_secret(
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
            SecretCommand::Delete { id } => {
                if let Some(vm) = self.secret_users(id).into_iter().next() {
                    return Err(SecretRejection::InUse { id: id.clone(), vm }.into());
                }
                self.check_not_for_backups(id)?;
                self.check_not_for_certificates(id)?;
                self.secrets.values.remove(id).ok_or_else(|| SecretRejection::Unknown { id: id.clone() })?;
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
        if self.secrets.key.is_none() {
            return Err(SecretRejection::NoKey.into());
        }
        if key != self.secrets.key {
            return Err(SecretRejection::KeyChanged { id: id.clone() }.into());
        }
        let old = self.secrets.values.get(id);
        if old.is_some_and(|old| old.ciphertext == ciphertext) {
            return Ok(Outcome::Unchanged);
        }
        let others = self.secrets.values.iter().filter(|(other, _)| *other != id);
        let bytes: usize = others.clone().map(|(_, secret)| secret.ciphertext.len()).sum();
        if others.count() >= SECRETS_MAX || bytes + ciphertext.len() > SECRETS_MAX_BYTES {
            return Err(SecretRejection::Full { id: id.clone() }.into());
        }
        let version = old.map_or(1, |old| old.version.saturating_add(1));
        let secret = Secret {
            ciphertext: ciphertext.to_owned(),
            earlier_key: None,
            version,
            at: context.at,
            by: context.by,
        };
        self.secrets.values.insert(id.clone(), secret);
        self.retry_certificates(id);
        self.note_secret(context, EventKind::SecretSet { secret: id.clone(), version });
        for vm in self.restarted_by_secret(id) {
            // Only stopped and deleted VMs reject a restart, and the list has neither.
            let _ = self.restart_vm(&vm, context);
        }
        Ok(context.changed())
    }

    fn note_secret(&mut self, context: ApplyContext, kind: EventKind) {
        if self.has(Feature::SecretEvents) {
            self.note(context, kind);
        }
    }
}
