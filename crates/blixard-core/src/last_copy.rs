//! Finds what a deletion would lose, because nothing else in the cluster has it. Such a deletion needs a confirmation.

use std::collections::BTreeSet;

use blixard_types::{SecretId, SnapshotName, VmId, VolumeName};

use crate::model::{ClusterState, Generated};

/// How many VMs a message names.
const NAMED_MAX: usize = 8;

/// Describes the loss if the secret was generated, and data may need it.
#[must_use]
pub fn of_secret(state: &ClusterState, id: &SecretId) -> Option<String> {
    let is_irreplaceable = |generated| generated != Generated::Replaceable;
    let mut values = state.secrets.values.get(id).into_iter().chain(state.secrets.previous.get(id));
    // The deletion of a secret that is in use fails anyway.
    if !values.any(|value| value.generated.is_some_and(is_irreplaceable))
        || !state.secret_users(id).is_empty()
    {
        return None;
    }
    let owners = state.volumes.keys().chain(state.abandoned.keys()).chain(state.data.snapshots.keys());
    let deleted: BTreeSet<_> =
        owners.filter(|vm| vm.tenant() == id.tenant() && !state.vms.contains_key(vm)).collect();
    let kept: Vec<_> = deleted.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let data = if kept.is_empty() {
        "a volume, a snapshot or a backup".to_owned()
    } else {
        format!("the kept data of {}, or a backup,", kept.join(", "))
    };
    Some(format!("secret {id} was generated, so only this cluster has its value, and {data} may need it"))
}

/// Describes the loss if no volume and no other snapshot has some of the snapshot's data.
#[must_use]
pub fn of_snapshot(state: &ClusterState, vm: &VmId, name: &SnapshotName) -> Option<String> {
    let snapshot = state.data.snapshots.get(vm)?.get(name).filter(|snapshot| !snapshot.deleting)?;
    let exists_elsewhere = |volume: &VolumeName| {
        // A snapshot from before identities has only the volume's name.
        let identity = snapshot.identities.get(volume);
        let is_same = |other| identity.is_none() || other == identity;
        let in_volume = state
            .volumes_of(vm)
            .any(|(other_name, other)| other_name == volume && is_same(other.identity.as_ref()));
        in_volume
            || state.data.snapshots_of(vm).any(|(other_name, other)| {
                other_name != name
                    && !other.deleting
                    && other.volumes.contains_key(volume)
                    && is_same(other.identities.get(volume))
            })
    };
    let lost: Vec<_> =
        snapshot.volumes.keys().filter(|volume| !exists_elsewhere(volume)).map(VolumeName::as_str).collect();
    (!lost.is_empty()).then(|| {
        format!("snapshot {name} has the cluster's last copy of these volumes of {vm}: {}", lost.join(", "))
    })
}
