//! Plans a copy between two VMs: an export of one, and a restore of the other that reads it.

use blixard_model::VmId;

use crate::data::state::{
    CopySource, Operation, OperationKind, OperationPhase, OperationResult, declares, volume_id,
};
use crate::model::ClusterState;
use crate::model::command::CopyRequest;
use crate::model::rejection::{DataRejection as Refused, Rejection, VolumeRejection};

impl ClusterState {
    /// Returns the export and the restore. The copied data gets a new identity.
    pub(crate) fn plan_copy(
        &self,
        id: &VmId,
        request: &CopyRequest,
    ) -> Result<(Operation, Operation), Rejection> {
        let CopyRequest { from, volume, snapshot, node } = request;
        if from == id {
            return Err(Refused::SameVm { vm: id.clone() }.into());
        }
        self.check_idle(id).and_then(|()| self.check_idle(from))?;
        if !self.replicas_of(id).is_empty() {
            return Err(Refused::NoVolumes { vm: id.clone() }.into());
        }
        let mut export = if let Some(name) = snapshot {
            let found = self.known_snapshot(from, name)?;
            self.data_host(from, found.node)?;
            let export = self.operation_on_snapshot(from, OperationKind::Export, name, found)?;
            Operation { phase: OperationPhase::Sending, ..export }
        } else {
            self.plan_capture(from, OperationKind::Export, |_| true)?
        };
        if let Some(name) = volume {
            export.volumes.retain(|volume, _| volume == name);
            if export.volumes.is_empty() {
                return Err(VolumeRejection::Unknown { id: volume_id(from, name) }.into());
            }
        }
        let volumes = export.volumes.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let spec = self.target_spec_of(id);
        export.volumes.retain(|name, _| spec.is_none_or(|spec| declares(spec, name)));
        if export.volumes.is_empty() {
            return Err(Refused::NoCommonVolume { vm: id.clone(), volumes }.into());
        }
        if export.node != Some(*node) {
            super::check_only_images(&export)?;
        }
        export.node.iter().chain([node]).try_for_each(|host| self.check_host_has_identities(*host))?;
        let kind = OperationKind::Restore { kept: None, generation: None };
        let restore = Operation {
            id: export.id.next(),
            phase: OperationPhase::Preparing,
            node: Some(*node),
            volumes: export.volumes.clone(),
            stored_as: export.stored_as.clone(),
            ..self.new_operation(id, kind, CopySource::Export(export.id))
        };
        let restore = self.plan_restore(restore, *node)?;
        // Unlike a restore, a copy is no emergency that may exceed the limits.
        self.check_space(&restore, restore.size_mib(), 0)?;
        Ok((Operation { reader: Some(restore.id), ..export }, restore))
    }

    /// The result of one half of a copy, once the other half no longer needs it or has failed.
    pub(super) fn result_of_copy(&self, operation: &Operation) -> Option<OperationResult> {
        let other = match operation.source {
            CopySource::Export(export) if operation.copied.is_none() => export,
            _ => operation.reader?,
        };
        let found = self.data.operation(other);
        if found.is_some_and(|found| found.is_restore() && found.copied.is_some()) {
            return Some(OperationResult::Succeeded);
        }
        // The other half's reason may name what another tenant has.
        let reason = |verb| {
            format!(
                "operation {other}, the other half of the copy, {verb}; see `blixard operation wait {other}`"
            )
        };
        match found.map(|found| found.end.as_ref().map(|end| &end.result)) {
            Some(None) => None,
            Some(Some(OperationResult::Cancelled(_))) => {
                Some(OperationResult::Cancelled(reason("was cancelled")))
            }
            _ => Some(OperationResult::Failed(reason("has failed").into())),
        }
    }
}
