//! Finds what a deletion would lose, because nothing else in the cluster has it. Such a deletion needs a confirmation.

use std::collections::BTreeSet;

use blixard_model::{SecretId, SnapshotName, VmId, VolumeName};

use crate::data::state::{Hold, TrialStage};
use crate::model::{ClusterState, Generated, Run, Unplaced};

/// How many VMs a message names.
const NAMED_MAX: usize = 8;

/// Describes the loss if the secret was generated, and data may need it.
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

/// Describes the loss if a new value would displace a generated one, which is kept only as the secret's previous value.
pub fn of_previous_value(state: &ClusterState, id: &SecretId, new_ciphertext: &str) -> Option<String> {
    let is_irreplaceable = state.secrets.previous.get(id)?.generated? != Generated::Replaceable;
    let is_known = [&state.secrets.values, &state.secrets.previous]
        .iter()
        .any(|values| values.get(id).is_some_and(|value| value.ciphertext == new_ciphertext));
    (is_irreplaceable && !is_known).then(|| {
        format!(
            "a new value would delete the generated value of secret {id}, which a volume, a snapshot or a backup may need; \
             `blixard secret rollback {id}` returns to it"
        )
    })
}

/// Describes the loss if the VM waits for the snapshot, or if no volume and no other snapshot has some of its data.
pub fn of_snapshot(state: &ClusterState, vm: &VmId, name: &SnapshotName) -> Option<String> {
    let snapshot = state.data.snapshots.get(vm)?.get(name).filter(|snapshot| !snapshot.deleting)?;
    let stage = state.data.trials.get(vm).map(|trial| &trial.stage);
    let is_awaited = state.data.holds.get(vm) == Some(&Hold::UnfinishedUpdate(name.clone()))
        || matches!(stage, Some(TrialStage::Unreverted(needed, _)) if needed == name);
    if is_awaited {
        return Some(format!(
            "snapshot {name} has the only copy of the data of {vm} from before its unfinished update"
        ));
    }
    // The cluster learns of a missing image only from a failed start.
    let has_failed = state.vms.get(vm).is_some_and(|found| {
        found.failures > 0 || matches!(found.run, Run::Unplaced { why: Unplaced::Failed { .. } })
    });
    let may_be_damaged = has_failed || state.awaits_data_choice(vm);
    let exists_elsewhere = |volume: &VolumeName| {
        // A snapshot from before identities has only the volume's name.
        let identity = snapshot.identities.get(volume);
        let is_same = |other| identity.is_none() || other == identity;
        let in_volume = state.volume_record(vm, volume).is_some_and(|other| is_same(other.identity.as_ref()));
        in_volume && !may_be_damaged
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
        let has = if may_be_damaged { "may have" } else { "has" };
        format!("snapshot {name} {has} the cluster's last copy of these volumes of {vm}: {}", lost.join(", "))
    })
}
