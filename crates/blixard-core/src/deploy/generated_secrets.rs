//! Decides which secrets a deployment creates, and keeps a new value away from data that was written with another.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Incarnation, NodeId, SecretId, SnapshotName, VmId, VolumeId};

use super::live_copies::possible_hosts;
use super::validate::ValidatedVm;
use crate::data::backups::ListedBackup;
use crate::model::command::{DeployData, Note};
use crate::model::rejection::SecretRejection;
use crate::model::{ClusterState, Feature, Generated, Secret, Vm, managed};
use crate::secret::state::lists_secret;
use crate::time::UnixMillis;

/// The secrets that a deployment creates.
pub type NewSecrets = BTreeMap<SecretId, Generated>;

/// The secrets that the VMs ask to be generated, and that do not exist. The value is true if every VM marks the secret as replaceable.
pub fn missing(state: &ClusterState, vms: &[ValidatedVm]) -> BTreeMap<SecretId, bool> {
    let mut found = BTreeMap::new();
    for ValidatedVm { vm, definition, .. } in vms {
        for (name, secret) in &definition.generated_secrets {
            let Ok(id) = SecretId::new(vm.tenant().clone(), name) else { continue };
            if !state.secrets.values.contains_key(&id) && !state.is_secret_of_policy(&id) {
                *found.entry(id).or_insert(true) &= secret.replaceable;
            }
        }
    }
    found
}

/// A volume that the cluster does not know yet. A host may have data for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewVolume {
    pub id: VolumeId,
    pub image: String,
    pub hosts: Vec<NodeId>,
}

/// Those of the VMs that would get a new secret.
pub fn new_volumes(state: &ClusterState, vms: &[ValidatedVm], data: &DeployData) -> Vec<NewVolume> {
    let mut secrets = missing(state, vms);
    secrets.retain(|_, is_replaceable| !*is_replaceable);
    let consumers = vms.iter().filter(|vm| secrets.keys().any(|id| uses(vm, id)));
    consumers.flat_map(|vm| new_volumes_of(state, vm, data)).collect()
}

pub fn new_volumes_of(state: &ClusterState, vm: &ValidatedVm, data: &DeployData) -> Vec<NewVolume> {
    let owner = data.renames.get(&vm.vm).unwrap_or(&vm.vm);
    let mut hosts: Vec<_> = possible_hosts(state, vm).into_iter().map(|(node, _)| node).collect();
    // The VM cannot start on a lost host.
    hosts.retain(|node| state.data_host(&vm.vm, *node).is_ok());
    let new = managed(&vm.spec).filter(|(name, _)| state.record_for(owner, &vm.spec, name).is_none());
    new.map(|(name, volume)| NewVolume {
        id: VolumeId { vm: vm.vm.clone(), name },
        image: volume.image(),
        hosts: hosts.clone(),
    })
    .collect()
}

/// Returns the secrets to create, and a note about each. Fails if a VM's data may have been written with another value.
/// `occupied` has the VMs for whose [new volumes](new_volumes) a host has data.
pub fn plan(
    state: &ClusterState,
    vms: &[ValidatedVm],
    data: &DeployData,
    occupied: &BTreeSet<VmId>,
) -> Result<(NewSecrets, Vec<Note>), SecretRejection> {
    let mut secrets = NewSecrets::new();
    let mut notes = Vec::new();
    for (id, is_replaceable) in missing(state, vms) {
        let consumers: Vec<_> = vms.iter().filter(|consumer| uses(consumer, &id)).collect();
        if !is_replaceable
            && let Some(consumer) = consumers.iter().find(|consumer| occupied.contains(&consumer.vm))
        {
            return Err(SecretRejection::EarlierData { vm: consumer.vm.clone(), id });
        }
        let generated =
            if is_replaceable { Generated::Replaceable } else { timing(state, &id, &consumers, data)? };
        notes.extend(note(state, &id, generated, &consumers));
        secrets.insert(id, generated);
    }
    if state.has(Feature::SecretOrigin) {
        secrets.extend(no_longer_replaceable(state, vms).map(|id| (id, Generated::AfterData)));
    }
    Ok((secrets, notes))
}

fn no_longer_replaceable<'a>(
    state: &'a ClusterState,
    vms: &'a [ValidatedVm],
) -> impl Iterator<Item = SecretId> + 'a {
    let declared = vms.iter().flat_map(|ValidatedVm { vm, definition, .. }| {
        let needed = definition.generated_secrets.iter().filter(|(_, secret)| !secret.replaceable);
        needed.filter_map(|(name, _)| SecretId::new(vm.tenant().clone(), name).ok())
    });
    declared.filter(|id| {
        state.secrets.values.get(id).is_some_and(|secret| secret.generated == Some(Generated::Replaceable))
    })
}

/// The VMs that are not deployed yet and get an existing generated secret, each with that secret.
pub fn inherited<'a>(state: &ClusterState, vms: &'a [ValidatedVm]) -> Vec<(&'a ValidatedVm, SecretId)> {
    let generated: Vec<_> = state.secrets.values.keys().filter(|id| is_irreplaceable(state, id)).collect();
    let new = vms.iter().filter(|vm| !state.vms.contains_key(&vm.vm));
    new.filter_map(|vm| Some((vm, generated.iter().copied().find(|id| uses(vm, id))?.clone()))).collect()
}

/// Describes a generated secret that seems to have got another name, and so would get another value under the VM's data.
pub(super) fn renamed(state: &ClusterState, vm: &ValidatedVm) -> Option<String> {
    let owner = state.data_owner(&vm.vm);
    if !state.vms.contains_key(owner) || !state.volumes.contains_key(owner) {
        return None;
    }
    let (new, _) =
        missing(state, std::slice::from_ref(vm)).into_iter().find(|(_, is_replaceable)| !is_replaceable)?;
    let old = needed_by_data(state, owner).into_iter().find(|id| !uses(vm, id))?;
    Some(format!(
        "secret {new} gets a random value, while the VM no longer uses {old}, which its data may need; to keep that value, keep its name"
    ))
}

/// A warning if the value could be lost with data that needs it.
fn note(
    state: &ClusterState,
    id: &SecretId,
    generated: Generated,
    consumers: &[&ValidatedVm],
) -> Option<Note> {
    let text = format!("secret {id} gets a random value");
    let with_volumes =
        consumers.iter().find(|consumer| consumer.definition.storage().any(|volume| volume.is_recorded()));
    if let Some(consumer) = with_volumes
        && let Some(risk) = risk(state, generated, consumer)
    {
        return Some(Note::warning(&consumer.vm, format!("{text}{risk}")));
    }
    Some(Note { vm: consumers.first()?.vm.clone(), text, is_warning: false })
}

fn uses(consumer: &ValidatedVm, id: &SecretId) -> bool {
    consumer.vm.tenant() == id.tenant() && lists_secret(&consumer.spec, id)
}

fn timing(
    state: &ClusterState,
    id: &SecretId,
    consumers: &[&ValidatedVm],
    data: &DeployData,
) -> Result<Generated, SecretRejection> {
    let mut generated = Generated::BeforeData;
    for ValidatedVm { vm, .. } in consumers {
        let owner = data.renames.get(vm).unwrap_or(vm);
        let has_data = state.volumes.contains_key(owner);
        if data.foreign_backups.contains_key(vm) || has_data && may_have_used(state, owner, id) {
            return Err(SecretRejection::EarlierData { vm: vm.clone(), id: id.clone() });
        }
        if has_data {
            generated = Generated::AfterData;
        }
    }
    Ok(generated)
}

/// Nothing is known about volumes that have outlived their VM, or were restored before it.
fn may_have_used(state: &ClusterState, vm: &VmId, id: &SecretId) -> bool {
    state.vms.get(vm).is_none_or(|vm| {
        let mut specs = vm.generations.values().filter_map(|generation| state.specs.get(&generation.spec));
        specs.any(|spec| lists_secret(spec, id))
    })
}

fn risk(state: &ClusterState, generated: Generated, consumer: &ValidatedVm) -> Option<&'static str> {
    match generated {
        Generated::Replaceable => None,
        Generated::AfterData if state.incarnation() > Incarnation(1) => Some(
            ", but this cluster was restored from a backup; if the VM's data needs a value that is newer than that backup, set it with `blixard secret set`",
        ),
        _ if consumer.definition.backup.is_none() && state.data.policy.cluster_repository().is_none() => {
            Some(
                " that only this cluster has, and a restore of the VM's data may need it; give the VM a `backup`, or schedule the cluster's own with `blixard.cluster.backup`",
            )
        }
        _ => None,
    }
}

/// The generated secrets that a VM's data may need, and that its backups therefore store.
pub fn needed_by_data(state: &ClusterState, vm: &VmId) -> Vec<SecretId> {
    let mut secrets = possible_secrets(state, vm);
    secrets.retain(|id| is_irreplaceable(state, id));
    secrets
}

fn is_irreplaceable(state: &ClusterState, id: &SecretId) -> bool {
    let generated = state.secrets.values.get(id).and_then(|secret| secret.generated);
    generated.is_some_and(|generated| generated != Generated::Replaceable)
}

/// Fails if the VM would start on a backup's data with a generated value that did not write it. The backup has the secrets
/// in `stored` itself, so their values can be compared instead.
pub fn check_restore(
    state: &ClusterState,
    vm: &VmId,
    backup: &ListedBackup,
    stored: &[&str],
) -> Result<(), SecretRejection> {
    let is_foreign =
        backup.cluster.is_some() && backup.cluster != state.identity.map(|identity| identity.cluster);
    check_data(state, vm, |secret| backup.taken < generated_at(secret), is_foreign, stored)
}

/// Like [`check_restore`], for a snapshot. Snapshots outlive their VM and its volumes.
pub fn check_snapshot(state: &ClusterState, vm: &VmId, name: &SnapshotName) -> Result<(), SecretRejection> {
    let snapshot = state.data.snapshots.get(vm).and_then(|all| all.get(name));
    let Some(snapshot) = snapshot else { return Ok(()) };
    let is_older = |secret: &Secret| match secret.origin.and_then(|origin| origin.after) {
        Some(operation) => snapshot.operation <= operation,
        None => snapshot.taken < generated_at(secret),
    };
    check_data(state, vm, is_older, false, &[])
}

/// A secret of the VM that was generated since the last recovery, and so after the images that hosts report.
pub fn since_recovery(state: &ClusterState, vm: &VmId) -> Option<SecretId> {
    let incarnation = |id: &SecretId| state.secrets.values.get(id)?.origin?.incarnation;
    needed_by_data(state, vm).into_iter().find(|id| incarnation(id) == Some(state.incarnation()))
}

fn generated_at(secret: &Secret) -> UnixMillis {
    secret.origin.map_or(secret.at, |origin| origin.at)
}

/// Like [`check_restore`], for a copy of the data of the VM `source`.
pub fn check_copy(state: &ClusterState, vm: &VmId, source: &VmId) -> Result<(), SecretRejection> {
    // The first deployment of a VM that does not exist yet finds the copy. A source without secrets has used none.
    if state.target_spec_of(vm).is_none()
        || state.target_spec_of(source).is_some_and(|spec| spec.secrets.is_empty())
    {
        return Ok(());
    }
    let of_source = possible_secrets(state, source);
    let found = needed_by_data(state, vm).into_iter().find(|id| !of_source.contains(id));
    found.map_or(Ok(()), |id| Err(SecretRejection::NewerThanData { vm: vm.clone(), id }))
}

fn check_data(
    state: &ClusterState,
    vm: &VmId,
    is_older_than: impl Fn(&Secret) -> bool,
    is_foreign: bool,
    stored: &[&str],
) -> Result<(), SecretRejection> {
    let is_other_value = |id: &SecretId| {
        state.secrets.values.get(id).is_some_and(|secret| match secret.generated {
            Some(Generated::BeforeData) => is_foreign || is_older_than(secret),
            Some(Generated::AfterData) => is_foreign,
            Some(Generated::Replaceable) | None => false,
        })
    };
    let found =
        possible_secrets(state, vm).into_iter().find(|id| !stored.contains(&id.name()) && is_other_value(id));
    found.map_or(Ok(()), |id| Err(SecretRejection::NewerThanData { vm: vm.clone(), id }))
}

/// The secrets that a VM receives. One that is not deployed may have had each of its tenant's that no other VM receives.
fn possible_secrets(state: &ClusterState, id: &VmId) -> Vec<SecretId> {
    let receives =
        |vm: &Vm, secret: &SecretId| state.target_spec(vm).is_some_and(|spec| lists_secret(spec, secret));
    let neighbours = || state.vms.iter().filter(|(other, _)| other.tenant() == id.tenant());
    let is_possible = |secret: &&SecretId| match state.vms.get(id) {
        Some(vm) => receives(vm, secret),
        None => !neighbours().any(|(_, vm)| receives(vm, secret)),
    };
    let of_tenant = state.secrets.values.keys().filter(|secret| secret.tenant() == id.tenant());
    of_tenant.filter(is_possible).cloned().collect()
}

#[cfg(test)]
mod tests;
