//! Reads the object of a refused call from its request, for the audit entry. No handler sees such a call.

use std::time::Duration;

use blixard_api::v1;
use blixard_api::v1::guest_input::Input;
use blixard_convert::{secret_id, vm_id, volume_id};
use blixard_core::access::methods::Method;
use blixard_model::{GitopsName, NodeName};
use http_body_util::BodyExt as _;
use prost::Message as _;
use tonic::body::Body;

use super::record::Record;
use crate::audit::{admission_action, desired_action, session_action};

/// How long to wait for the request, and how much of it to read.
const TIMEOUT: Duration = Duration::from_millis(500);
const REQUEST_MAX: usize = 128 << 10;
/// A gRPC message follows a flag byte and its length.
const PREFIX: usize = 5;

pub(super) async fn describe(record: &Record, method: &Method, body: Body) {
    if let Ok(Some(message)) = tokio::time::timeout(TIMEOUT, first_message(body)).await
        && let Some(object) = object(record, method.path, &message)
    {
        record.name_object(&object);
    }
}

async fn first_message(mut body: Body) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while bytes.len() < REQUEST_MAX {
        bytes.extend_from_slice(body.frame().await?.ok()?.data_ref()?);
        let Some((&[_, length @ ..], rest)) = bytes.split_first_chunk::<PREFIX>() else { continue };
        if let Some(message) = rest.get(..usize::try_from(u32::from_be_bytes(length)).ok()?) {
            return Some(message.to_vec());
        }
    }
    None
}

/// The validated name of the VM, volume, secret or node in a request.
fn object(record: &Record, path: &str, message: &[u8]) -> Option<String> {
    let vm = |text: &str| vm_id(text).ok().map(|vm| vm.to_string());
    let secret = |text: &str| secret_id(text).ok().map(|secret| secret.to_string());
    let node = |text: &str| text.parse::<NodeName>().ok().map(|node| node.to_string());
    match path.strip_prefix("/blixard.v1.")? {
        "VmService/SetDesired" => {
            let request = v1::SetDesiredRequest::decode(message).ok()?;
            record.describe(desired_action(&request), "");
            vm(&request.vm)
        }
        "GuestService/Session" => {
            let Input::Open(open) = v1::GuestInput::decode(message).ok()?.input? else { return None };
            let (action, detail) = session_action(&open);
            record.describe(action, &detail);
            vm(&open.vm)
        }
        "ClusterService/SetAdmission" => {
            let request = v1::SetAdmissionRequest::decode(message).ok()?;
            record.describe(admission_action(&request), "");
            node(&request.node)
        }
        "GitopsService/Sync" | "GitopsService/Pause" | "GitopsService/Resume" => {
            let name: GitopsName = v1::ControlGitopsRequest::decode(message).ok()?.name.parse().ok()?;
            Some(format!("repository {name}"))
        }
        "VmService/Restart" => vm(&v1::RestartVmRequest::decode(message).ok()?.vm),
        "VolumeService/Choose" => vm(&v1::ChooseDataRequest::decode(message).ok()?.vm),
        "VolumeBackupService/Pin" | "VolumeBackupService/Unpin" | "VolumeBackupService/Delete" => {
            vm(&v1::ChangeBackupRequest::decode(message).ok()?.source?.vm)
        }
        "OperationService/Move" => vm(&v1::MoveVmRequest::decode(message).ok()?.vm),
        "OperationService/MoveVolumes" => node(&v1::MoveVolumesRequest::decode(message).ok()?.node),
        "VmService/Delete" => vm(&v1::DeleteVmRequest::decode(message).ok()?.vm),
        "VmService/Logs" => vm(&v1::LogsRequest::decode(message).ok()?.vm),
        "GuestService/Journal" => vm(&v1::GuestJournalRequest::decode(message).ok()?.vm),
        "GuestService/QueryJournal" => vm(&v1::JournalQuery::decode(message).ok()?.vm),
        "VolumeService/Forget" => vm(&v1::ForgetVolumesRequest::decode(message).ok()?.vm),
        "VolumeService/Delete" => {
            volume_id(&v1::DeleteVolumeRequest::decode(message).ok()?.volume).ok().map(|id| id.to_string())
        }
        "DeploymentService/RollbackVm" => vm(&v1::RollbackVmRequest::decode(message).ok()?.vm),
        "TaskService/Run" => vm(&v1::RunTaskRequest::decode(message).ok()?.vm),
        "TaskService/Cancel" => vm(&v1::CancelTaskRequest::decode(message).ok()?.vm),
        "DeploymentService/Scale" => vm(&v1::ScaleRequest::decode(message).ok()?.group),
        "SecretService/Discard" | "SecretService/Rollback" => {
            secret(&v1::SecretRequest::decode(message).ok()?.secret)
        }
        "SecretService/Apply" => secret(v1::ApplySecretsRequest::decode(message).ok()?.secrets.first()?),
        "SecretService/Set" | "SecretService/Stage" => {
            secret(&v1::SetSecretRequest::decode(message).ok()?.secret)
        }
        "SecretService/Delete" => secret(&v1::DeleteSecretRequest::decode(message).ok()?.secret),
        "ClusterService/RemoveNode" => node(&v1::RemoveNodeRequest::decode(message).ok()?.node),
        "ClusterService/DeclareLost" => node(&v1::DeclareLostRequest::decode(message).ok()?.node),
        _ => None,
    }
}
