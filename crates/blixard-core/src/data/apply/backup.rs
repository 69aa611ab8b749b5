//! Stores the settings for backups, and the result of the latest one.

use blixard_model::VmId;
use blixard_model::settings::Protection;

use super::{ApplyContext, cut};
use crate::data::state::{
    Attempt, BackupFailure, BackupPolicy, BackupStatus, CopySource, Operation, OperationKind,
    OperationResult, Protected, UpkeepTask,
};
use crate::model::command::Deploy;
use crate::model::{ClusterState, DataChange, EventKind, Feature};
use crate::rollout::rules::specs_by_id;
use crate::time::UnixMillis;

/// For how many backups of a VM the last healthy boot is remembered.
const VERIFIED_KEPT: usize = 64;

impl ClusterState {
    /// Stores the settings of a deployment's VMs. This precedes their new generations, so that the deployment which
    /// sets `update.rollbackData` already has a trial.
    pub(crate) fn protect(&mut self, deploy: &Deploy, context: ApplyContext) {
        if deploy.rollout.protection.is_empty() && self.data.protected.is_empty() {
            return;
        }
        let specs = specs_by_id(&deploy.vms);
        for ((id, workload), spec) in deploy.workloads().into_iter().zip(specs.values()) {
            let mut settings = deploy.rollout.protection.get(workload).cloned().unwrap_or_default();
            if self.has(Feature::SettingsHistory) {
                settings = self.safe_protection(id, settings, spec);
            }
            self.set_protection(id, settings, context);
        }
    }

    pub(crate) fn set_protection(&mut self, id: &VmId, settings: Protection, context: ApplyContext) {
        let before = self.data.protected.get(id);
        if before.map_or(settings.is_default(), |before| before.settings == settings) {
            return;
        }
        let repository = |settings: &Protection| settings.backup.as_ref().map(|backup| backup.to.clone());
        let same = before.filter(|before| repository(&before.settings) == repository(&settings));
        let backups = BackupStatus { since: context.at, ..same.map_or_default(|same| same.backups.clone()) };
        if settings.is_default() {
            self.data.protected.remove(id);
        } else {
            self.data.protected.insert(id.clone(), Protected { settings, backups });
        }
        self.note_data(id, DataChange::ProtectionSet, context);
    }

    pub(crate) fn set_backup_policy(&mut self, policy: BackupPolicy, context: ApplyContext) {
        let url = |policy: &BackupPolicy| policy.cluster.as_ref().map(|backup| backup.repository.url.clone());
        if url(&policy) != url(&self.data.policy) {
            self.data.cluster_backup = BackupStatus::default();
        }
        if policy.cluster.is_some() && policy.cluster != self.data.policy.cluster {
            self.data.cluster_backup.since = context.at;
        }
        // A repository at another address has none of the earlier backups.
        if self.has(Feature::DataIdentity) {
            for (id, protected) in &mut self.data.protected {
                let Some(backup) = &protected.settings.backup else { continue };
                let url =
                    |policy: &BackupPolicy| Some(policy.repository(id.tenant(), &backup.to)?.url.clone());
                if url(&policy) != url(&self.data.policy) {
                    protected.backups = BackupStatus { since: context.at, ..BackupStatus::default() };
                }
            }
        }
        self.data.upkeep.retain(|key, _| {
            policy.all().any(|(.., repository)| key.split(' ').next() == Some(&repository.url))
        });
        self.data.policy = policy;
    }

    pub(super) fn record_upkeep(&mut self, key: &str, task: UpkeepTask, Attempt { at, error }: &Attempt) {
        let upkeep = self.data.upkeep.entry(key.to_owned()).or_default();
        let attempt = Some(Attempt { at: *at, error: error.as_deref().map(cut) });
        match task {
            UpkeepTask::Retention if error.is_some() => upkeep.retention = attempt,
            UpkeepTask::Retention => (upkeep.retention, upkeep.retained) = (attempt, *at),
            UpkeepTask::Check => {
                (upkeep.check, upkeep.checks) = (attempt, upkeep.checks.wrapping_add(error.is_none().into()));
            }
        }
    }

    pub(super) fn record_verification(
        &mut self,
        operation: &Operation,
        result: &OperationResult,
        context: ApplyContext,
    ) {
        let CopySource::Backup(backup) = &operation.source else { return };
        let is_tracked = |protected: &&mut Protected| {
            protected.settings.backup.iter().any(|settings| settings.to == backup.repository)
        };
        let Some(Protected { backups, .. }) = self.data.protected.get_mut(&operation.vm).filter(is_tracked)
        else {
            return;
        };
        let error = if let OperationResult::Cancelled(_) = result {
            backups.verification.take().and_then(|last| last.error)
        } else {
            result.without_console().reason().map(|reason| cut(&format!("backup {:.8}: {reason}", backup.id)))
        };
        backups.verification = Some(Attempt { at: context.at, error });
        if *result == OperationResult::Succeeded && operation.clone_vm().is_some() {
            backups.verified.retain(|(id, _)| !backup.id.starts_with(id));
            backups.verified.push((format!("{:.12}", backup.id), context.at));
            backups.verified.drain(..backups.verified.len().saturating_sub(VERIFIED_KEPT));
        }
    }

    /// Whether the operation is a backup to the repository that its VM names.
    pub(super) fn is_tracked_backup(&self, operation: &Operation) -> bool {
        let OperationKind::Backup { repository, .. } = &operation.kind else { return false };
        self.data.backup_setting(&operation.vm).is_some_and(|backup| backup.to == *repository)
    }

    /// Records the time of a backup's data or its failure, for a VM or else for the cluster.
    pub(super) fn record_backup(
        &mut self,
        vm: Option<&VmId>,
        result: Result<UnixMillis, String>,
        context: ApplyContext,
    ) {
        let status = match vm {
            Some(id) => self.data.protected.get_mut(id).map(|protected| &mut protected.backups),
            None => Some(&mut self.data.cluster_backup),
        };
        let Some(status) = status else { return };
        status.last = result.as_ref().ok().copied().or(status.last);
        status.failure = result.err().map(|reason| BackupFailure { at: context.at, reason });
        let failure = status.failure.as_ref().map(|failure| failure.reason.clone());
        match (vm, failure) {
            (None, failure) => {
                self.note(context, EventKind::ClusterBackedUp { has_failed: failure.is_some() });
            }
            (Some(vm), Some(reason)) => self.note_data(vm, DataChange::BackupFailed { reason }, context),
            (Some(_), None) => {}
        }
    }
}
