//! Statuses and hints for the rejections of secrets and key rotations.

use blixard_api::hint::with_hint;
use blixard_core::model::rejection::SecretRejection;
use tonic::Status;

pub(crate) fn rejection(rejection: &SecretRejection) -> Status {
    let text = rejection.to_string();
    let precondition = |hint: &str| with_hint(Status::failed_precondition(rejection.to_string()), hint);
    match rejection {
        SecretRejection::Unsupported | SecretRejection::RotationUnsupported => {
            precondition("upgrade every server first")
        }
        SecretRejection::NoKey => Status::unavailable(text),
        SecretRejection::NotStaged { id } => {
            precondition(&format!("stage one with `blixard secret set {id} --stage < FILE`"))
        }
        SecretRejection::SeveralTenants { .. } => {
            with_hint(Status::invalid_argument(text), "name the secrets of one tenant, or use `--tenant`")
        }
        SecretRejection::Unknown { .. } => {
            with_hint(Status::not_found(text), "run `blixard secret list` to see the secrets")
        }
        SecretRejection::Missing { id, .. } => precondition(&format!(
            "run `blixard secret set {id} < FILE`; if another VM has it in `generatedSecrets`, deploy that VM too"
        )),
        SecretRejection::NoPrevious { id } => precondition(&format!("run `blixard secret set {id} < FILE`")),
        SecretRejection::AlreadyRolledBack { id } => precondition(&format!(
            "nothing was changed; to return to the value that was taken back, run `blixard secret rollback {id} --confirm`"
        )),
        SecretRejection::EarlierData { vm, id } => precondition(&format!(
            "if its data is only in a backup, run `blixard backup restore {vm}`, which brings the secret back; otherwise set the earlier \
             value with `blixard secret set {id} < FILE`, or any value if the data does not depend on it"
        )),
        SecretRejection::NewerThanData { id, .. } => precondition(&format!(
            "set the earlier value with `blixard secret set {id} < FILE`; if the data does not depend on it, set any value"
        )),
        SecretRejection::InUse { .. } => {
            precondition("remove it from `blixard.vm.secrets` and deploy, or delete the VM")
        }
        SecretRejection::InPolicy { .. } => {
            precondition("remove it from `blixard.cluster` first, and run `blixard cluster apply`")
        }
        SecretRejection::Full { .. } => {
            with_hint(Status::resource_exhausted(text), "delete unused secrets with `blixard secret delete`")
        }
        SecretRejection::KeyChanged { .. } => with_hint(Status::aborted(text), "run the command again"),
        SecretRejection::ServerLeaving { name } => precondition(&format!(
            "wait for the removal with `blixard node remove {name}`, and then run `blixard cluster rotate-ca`"
        )),
        SecretRejection::AuthorityExposed | SecretRejection::AuthorityRotating => {
            precondition("run `blixard cluster rotate-ca` first")
        }
    }
}
