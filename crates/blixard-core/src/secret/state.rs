//! The cluster's encrypted secrets, and which VMs use them.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Definition, Incarnation, OperationId, Revision, SecretId, Sha256Hash, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Event, EventKind, Feature, Generation, Principal, Vm};
use crate::time::UnixMillis;

/// Maximum number of secrets in a cluster.
pub const SECRETS_MAX: usize = 4096;
/// Maximum size of all ciphertexts together. Every server holds them in memory and writes them to each checkpoint.
pub const SECRETS_MAX_BYTES: usize = 8 << 20;

/// The secrets of all tenants.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Secrets {
    /// The fingerprint of the cluster key, once there is one.
    pub key: Option<Sha256Hash>,
    /// The fingerprint of the first cluster key, once a rotation has replaced it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_key: Option<Sha256Hash>,
    /// The fingerprint of the API's own key, once a rotation has created one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_key: Option<Sha256Hash>,
    pub values: BTreeMap<SecretId, Secret>,
    /// The value before the current one. This and the following are set only from state machine version 10.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub previous: BTreeMap<SecretId, Secret>,
    /// The values that wait for `blixard secret apply`. Their version is 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub staged: BTreeMap<SecretId, Secret>,
    /// The current values that are still being rolled out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub changes: BTreeMap<SecretId, SecretChange>,
}

/// The rollout of a secret's current value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SecretChange {
    /// The generations of `vms` with a lower [`Generation::secrets_at`] receive the previous value.
    pub since: Revision,
    pub vms: BTreeSet<VmId>,
    /// Whether it takes a failed change back. It is then not taken back itself.
    pub is_revert: bool,
}

/// One value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Secret {
    /// The encrypted value in base64.
    pub ciphertext: String,
    /// The fingerprint of the key that encrypts the value, if that is no longer the cluster key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_key: Option<Sha256Hash>,
    /// Starts at 1, and increases with each change of the value.
    pub version: u64,
    /// When this version was set.
    pub at: UnixMillis,
    /// Who set this version.
    pub by: Option<Principal>,
    /// Set if a deployment has created this version. That needs state machine version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<Generated>,
    /// Unlike `at`, it stays the same when a generated value becomes current again. Set only from version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<SecretOrigin>,
    /// Whether a rollback, or the failure of the next value, has brought this value back. Set only from version 13.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

/// Where in the cluster's history a value was generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SecretOrigin {
    pub at: UnixMillis,
    /// The last operation before it, which orders it among snapshots without a clock. `None` if version 12 generated it.
    pub after: Option<OperationId>,
    /// Set if a recovered cluster generated it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<Incarnation>,
}

/// Which data can have been written with a generated value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Generated {
    /// No data depends on the value.
    Replaceable,
    /// Its VMs had no volumes, so an older backup of them was written with another value.
    BeforeData,
    /// Its VMs had run without the secret.
    AfterData,
}

/// What a key is used for. The first cluster key serves every purpose, until a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyPurpose {
    Secrets,
    /// The SSH host keys of VMs, which never change.
    HostKeys,
    /// The TLS keys of the API listeners.
    Api,
}

impl Secrets {
    /// The fingerprint of the key for `purpose`, once the cluster has a key.
    pub fn key_for(&self, purpose: KeyPurpose) -> Option<Sha256Hash> {
        match purpose {
            KeyPurpose::Secrets => self.key,
            KeyPurpose::HostKeys => self.first_key.or(self.key),
            KeyPurpose::Api => self.api_key.or(self.first_key).or(self.key),
        }
    }

    /// The part of [`ClusterState::keys_in_use`] that does not depend on certificates.
    pub fn keys_in_use(&self) -> BTreeSet<Sha256Hash> {
        let all = [&self.values, &self.previous, &self.staged].into_iter().flat_map(BTreeMap::values);
        let earlier = all.map(|secret| secret.earlier_key);
        earlier.chain([self.key, self.first_key, self.api_key]).flatten().collect()
    }

    /// The secrets that are not yet encrypted with the cluster key.
    pub fn awaiting_reencryption(&self) -> impl Iterator<Item = &SecretId> {
        self.values.iter().filter(|(_, secret)| secret.earlier_key.is_some()).map(|(id, _)| id)
    }

    /// Makes a value the current one, and returns its version. A value that has not finished its rollout is not kept.
    pub(crate) fn replace(&mut self, id: &SecretId, value: Secret, change: SecretChange) -> u64 {
        let version = self.values.get(id).map_or(1, |old| old.version.saturating_add(1));
        let old = self.values.insert(id.clone(), Secret { version, ..value });
        if self.changes.remove(id).is_none_or(|unfinished| unfinished.is_revert) {
            self.previous.extend(old.map(|old| (id.clone(), old)));
        }
        if !change.vms.is_empty() {
            self.changes.insert(id.clone(), change);
        }
        version
    }

    /// The value with which a generation of a VM starts.
    pub fn value_for(&self, id: &SecretId, vm: &VmId, generation: &Generation) -> Option<&Secret> {
        let waits = |change: &SecretChange| change.vms.contains(vm) && generation.secrets_at < change.since;
        let previous = if self.changes.get(id).is_some_and(waits) { self.previous.get(id) } else { None };
        previous.or_else(|| self.values.get(id))
    }

    pub(crate) fn is_default(&self) -> bool {
        self.key.is_none() && self.values.is_empty()
    }
}

impl ClusterState {
    /// The specs that a VM may be started with before its next deployment: those of its target and running
    /// generations, and that of a possible rollback.
    pub fn startable_specs<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Definition> {
        let rollback = if vm.target_was_healthy() { None } else { vm.last_healthy() };
        let numbers = [Some(vm.target), vm.run.generation(), rollback].into_iter().flatten();
        numbers.filter_map(|number| self.generation_spec(vm, number))
    }

    /// The VMs that need a secret, including stopped ones.
    pub fn secret_users(&self, id: &SecretId) -> Vec<VmId> {
        let uses = |(name, vm): &(&VmId, &Vm)| {
            name.tenant() == id.tenant() && self.startable_specs(vm).any(|spec| lists_secret(spec, id))
        };
        self.vms.iter().filter(uses).map(|(name, _)| name.clone()).collect()
    }

    /// Whether the secret got a new value in this revision. It is assumed if that cannot be told from the events.
    pub fn secret_changed_at(&self, id: &SecretId, revision: Revision) -> bool {
        let events = self.events_after(Revision(revision.0.saturating_sub(1))).ok();
        let is_change =
            |event: &Event| matches!(&event.kind, EventKind::SecretSet { secret, .. } if secret == id);
        !self.has(Feature::SecretEvents) || events.is_none_or(|mut events| events.any(is_change))
    }

    /// The VMs that a change of a secret restarts. A task that has ended does not run again.
    pub fn restarted_by_secret(&self, id: &SecretId) -> Vec<VmId> {
        let restarts = |(name, vm): &(&VmId, &Vm)| {
            name.tenant() == id.tenant()
                && vm.wanted()
                && (vm.run.host().is_some() || !self.is_task(vm))
                && self
                    .target_spec(vm)
                    .into_iter()
                    .chain(self.spec_that_runs(vm))
                    .any(|spec| lists_secret(spec, id))
        };
        self.vms.iter().filter(restarts).map(|(name, _)| name.clone()).collect()
    }
}

pub(crate) fn lists_secret(spec: &Definition, id: &SecretId) -> bool {
    spec.secrets.iter().any(|name| name == id.name())
}
