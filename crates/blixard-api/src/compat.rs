//! The forms in which release 0.3.0 sends data that now has ordinary fields: separate RPCs, metadata and a special text.
//!
//! Each `complete_*` function fills in the fields that such a server has omitted. It awaits the older call only if a field
//! is missing, so a current server gets one call.

use tonic::{Code, Response, Status};

use crate::v1::data_identities::entry::Image;
use crate::v1::deploy_event::StageReached;
use crate::v1::{
    BackupChecks, BackupDetails, BackupHistory, BackupStatus, DataIdentities, DeploymentNotes,
    DeploymentRecord, Fate, IngressDomain, ListRoutesResponse, PlannedVm, Snapshot, Stage, Volume,
    VolumeBackup,
};

/// The `detail` of `FATE_STAYS` and `STAGE_STARTING` for a guest that activates its new generation without a reboot.
pub const SWITCH_DETAIL: &str = "switches";
/// The metadata key with which a deployment or a plan restarts the VMs that have `update.strategy = "switch"`.
pub const RESTART_KEY: &str = "blixard-restart";

/// Adds [`RESTART_KEY`] to a request if `restarts` is set.
pub fn with_restart<T>(mut request: tonic::Request<T>, restarts: bool) -> tonic::Request<T> {
    if restarts {
        request.metadata_mut().insert(RESTART_KEY, tonic::metadata::MetadataValue::from_static("true"));
    }
    request
}

impl PlannedVm {
    /// Whether the guest would activate its new generation without a reboot, in either form.
    pub fn is_switch(&self) -> bool {
        self.switches || self.fate() == Fate::Stays && self.detail == SWITCH_DETAIL
    }
}

impl StageReached {
    /// Whether the guest activates its new generation without a reboot, in either form.
    pub fn is_switch(&self) -> bool {
        self.switches || self.stage() == Stage::Starting && self.detail == SWITCH_DETAIL
    }
}

/// A call of a generated client, which sends nothing until it is awaited.
pub trait Call<T>: Future<Output = Result<Response<T>, Status>> {}

impl<T, F: Future<Output = Result<Response<T>, Status>>> Call<T> for F {}

/// Returns `None` if the server is older than 0.3.0, and so has neither the method nor its data.
async fn if_implemented<T>(call: impl Call<T>) -> Result<Option<T>, Status> {
    match call.await {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(status),
    }
}

/// Fills in [`IngressDomain::route`].
pub async fn complete_domains(
    domains: &mut [IngressDomain],
    list_routes: impl Call<ListRoutesResponse>,
) -> Result<(), Status> {
    if domains.iter().any(|domain| domain.route.is_none())
        && let Some(mut listed) = if_implemented(list_routes).await?
    {
        for domain in domains {
            domain.route = Some(listed.routes.remove(&domain.url).unwrap_or_default());
        }
    }
    Ok(())
}

/// Fills in [`BackupStatus::checks`] for the backups of VMs.
pub async fn complete_backup_statuses(
    statuses: &mut [BackupStatus],
    checks: impl Call<BackupChecks>,
) -> Result<(), Status> {
    if statuses.iter().any(|status| status.checks.is_none())
        && let Some(mut checks) = if_implemented(checks).await?
    {
        for status in statuses {
            status.checks = checks.vms.remove(&status.vm);
        }
    }
    Ok(())
}

/// Fills in the origin of each backup of `vm`.
pub async fn complete_backups(
    backups: &mut Vec<VolumeBackup>,
    vm: &str,
    history: impl Call<BackupHistory>,
) -> Result<(), Status> {
    if backups.iter().any(|backup| backup.vm.is_empty()) {
        match if_implemented(history).await? {
            Some(history) => *backups = history.backups.into_iter().map(VolumeBackup::from).collect(),
            None => backups.iter_mut().for_each(|backup| vm.clone_into(&mut backup.vm)),
        }
    }
    Ok(())
}

/// Fills in [`DeploymentRecord::notes`].
pub async fn complete_deployment(
    record: &mut DeploymentRecord,
    notes: impl Call<DeploymentNotes>,
) -> Result<(), Status> {
    if record.notes.is_none() {
        record.notes = if_implemented(notes).await?;
    }
    Ok(())
}

/// Fills in the identity of each volume's data.
pub async fn complete_volumes(
    volumes: &mut [Volume],
    list_identities: impl Call<DataIdentities>,
) -> Result<(), Status> {
    if volumes.iter().any(|volume| volume.data.is_none())
        && let Some(identities) = if_implemented(list_identities).await?
    {
        for volume in volumes {
            let image = Some(Image::Instance(volume.life));
            let name = volume.volume.split_once(':');
            let entry = identities
                .entries
                .iter()
                .find(|entry| entry.image == image && name == Some((&entry.vm, &entry.volume)));
            volume.data = entry.map(|entry| entry.data.clone());
        }
    }
    Ok(())
}

/// Fills in [`Snapshot::data`] and [`Snapshot::cluster`].
pub async fn complete_snapshots(
    snapshots: &mut [Snapshot],
    list_identities: impl Call<DataIdentities>,
) -> Result<(), Status> {
    if snapshots.iter().any(|snapshot| snapshot.cluster.is_empty())
        && let Some(identities) = if_implemented(list_identities).await?
    {
        for snapshot in snapshots {
            let image = Some(Image::Snapshot(snapshot.name.clone()));
            let entries =
                identities.entries.iter().filter(|entry| entry.vm == snapshot.vm && entry.image == image);
            snapshot.data = entries.map(|entry| (entry.volume.clone(), entry.data.clone())).collect();
            snapshot.cluster.clone_from(&identities.cluster);
        }
    }
    Ok(())
}

impl From<BackupDetails> for VolumeBackup {
    fn from(details: BackupDetails) -> Self {
        let BackupDetails {
            backup,
            vm,
            cluster,
            of_this_cluster,
            data,
            pinned,
            last_copy,
            verified_at_ms,
            ..
        } = details;
        Self {
            vm,
            cluster,
            of_this_cluster,
            data,
            pinned,
            last_copy,
            verified_at_ms,
            ..backup.unwrap_or_default()
        }
    }
}

impl From<VolumeBackup> for BackupDetails {
    fn from(backup: VolumeBackup) -> Self {
        let VolumeBackup { vm, cluster, of_this_cluster, data, pinned, last_copy, verified_at_ms, .. } =
            backup.clone();
        Self {
            backup: Some(backup),
            vm,
            cluster,
            of_this_cluster,
            data,
            pinned,
            last_copy,
            verified_at_ms,
            new_id: String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switch_is_recognized_in_both_forms() {
        for (switches, detail, expected) in [(true, "", true), (false, "switches", true), (false, "", false)]
        {
            let planned = PlannedVm {
                fate: Fate::Stays.into(),
                switches,
                detail: detail.to_owned(),
                ..Default::default()
            };
            assert_eq!(planned.is_switch(), expected, "{planned:?}");
            let reached = StageReached {
                stage: Stage::Starting.into(),
                switches,
                detail: detail.to_owned(),
                ..Default::default()
            };
            assert_eq!(reached.is_switch(), expected, "{reached:?}");
        }
    }
}
