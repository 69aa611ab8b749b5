//! The gRPC codes and hints for rejected rollouts and rollbacks.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::RolloutRejection;
use tonic::{Code, Status};

pub(crate) fn rejection(rejection: &RolloutRejection) -> Status {
    use RolloutRejection as Why;
    let hint = match rejection {
        Why::Unsupported => "upgrade all servers; `blixard cluster status` shows their versions".to_owned(),
        Why::Cycle { .. } => "remove one of these names from `update.after`".to_owned(),
        Why::UnknownPrerequisite { .. } => "correct the name, or deploy both VMs together".to_owned(),
        Why::RenameInProgress { number, .. } => {
            format!("undo it with `blixard deployment abort {number}`, or wait for its end")
        }
        Why::Dangling { vm, key, .. } => format!(
            "change or remove `{key}` of {vm} in this deployment or an earlier one, or delete that VM"
        ),
        Why::ReplicaAsPrerequisite { .. } => "name its group instead".to_owned(),
        Why::ScheduledPrerequisite { .. } => "name a service, or a task without `schedule`".to_owned(),
        Why::RenamesVolume { vm } => format!(
            "copy the data with `blixard vm cp` if you need it, run `blixard vm delete {vm}`, and deploy again"
        ),
        Why::RolledBackMeanwhile { number, .. } => {
            format!("check `blixard deployment show {number}`; deploy again to undo that rollback")
        }
        Why::ChangedSincePreview { number } => {
            format!(
                "check `blixard deployment show {number}`, which may have done the same, before you roll back again"
            )
        }
        Why::RollingBack { number, .. } => {
            format!("run `blixard deployment wait {number}`, and check the result before you roll back again")
        }
        Why::OfSecrets { .. } => {
            "use `blixard secret rollback`, or choose a deployment of a flake".to_owned()
        }
        Why::SurgeCapacity { .. } | Why::SurgeQuota { .. } => {
            "make room for it, or set `update.strategy = \"restart\"`, which stops the VM first".to_owned()
        }
        Why::SurgeName { .. } | Why::ReplicaNameTaken { .. } => "rename one of the two VMs".to_owned(),
        Why::NotAGroup { group: Some(group), .. } => format!("name its group, {group}"),
        Why::NotAGroup { vm, .. } => {
            format!("set `blixard.vm.replicas` and deploy, or stop it with `blixard vm stop {vm}`")
        }
        Why::ReplicaCount { .. } => "choose a lower number".to_owned(),
        Why::ScalesDuringRollout { number, .. } => {
            format!("run `blixard deployment wait {number}` or `blixard deployment abort {number}` first")
        }
        Why::Budget { .. } => "wait until the other replicas are healthy".to_owned(),
        Why::Paused { number } => format!("run `blixard deployment resume {number}` first"),
        Why::NoCanary { number } | Why::Ended { number } => {
            format!("`blixard deployment show {number}` shows its status")
        }
        Why::Unknown { .. } | Why::NoDeployment => {
            "run `blixard deployment list` to see the deployments".to_owned()
        }
        Why::NotSucceeded { .. } | Why::NothingToUndo { .. } | Why::AlreadyThere { .. } => {
            "choose a succeeded deployment from `blixard deployment list`, and run `blixard rollback --to N`"
                .to_owned()
        }
        Why::NoEarlierGeneration { vm } | Why::UnknownGeneration { vm, .. } | Why::AlreadyAt { vm, .. } => {
            format!("`blixard vm history {vm}` lists its generations")
        }
    };
    let code = match rejection {
        Why::Cycle { .. }
        | Why::ReplicaCount { .. }
        | Why::UnknownPrerequisite { .. }
        | Why::ReplicaAsPrerequisite { .. }
        | Why::ScheduledPrerequisite { .. } => Code::InvalidArgument,
        Why::Unknown { .. } | Why::UnknownGeneration { .. } => Code::NotFound,
        _ => Code::FailedPrecondition,
    };
    with_hint(Status::new(code, rejection.to_string()), &hint)
}
