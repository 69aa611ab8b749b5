//! All conversions between the messages of `blixard-api` and the types of `blixard-model` and `blixard-core`.
//!
//! This crate also encodes commands and outcomes. It validates external input once, so that other crates see only valid
//! names, paths and specs. This file has the values that several messages share.
//!
//! Out of scope: which node sends a message, and when.

#![warn(missing_docs)]

mod closure;
mod cluster;
mod data;
mod deploy;
mod deployment;
mod diagnosis;
mod diff;
mod directory;
mod envelope;
mod event;
mod facts;
mod gitops;
mod host;
mod ingress;
mod legacy;
mod network;
mod placement;
pub mod principal;
mod status;
mod task;
mod vm;
mod volume;

use std::fmt::Display;
use std::str::FromStr;

use blixard_api::v1;
use blixard_core::model::{ClusterState, HealthStatus, Role, Roles, VmReport};
use blixard_model::{
    ClosureRef, GenerationNumber, NodeAddress, NodeId, NodeName, SecretId, Sha256Hash, VmId, VolumeId,
    VolumeName,
};

pub use closure::{ManifestReader, fetch_closure, manifest_parts, manifest_request};
pub use cluster::{HostLoad, host_loads, node_state, node_view, node_view_with};
pub use data::{
    backup_status_view, decode_json, decode_repository, encode_json, encode_repository, operation_view,
    restore_cause, snapshot_view, take_cause,
};
pub use deploy::{accepted, locked_source, offered_source, planned_vms, stage_reached};
pub use deployment::deployment_view;
pub use diff::{closure_diff, spec_changes};
pub use directory::{directory_from, directory_to};
pub use envelope::compress::{UNCOMPRESSED_MAX_BYTES, compress_envelope};
pub use envelope::{
    Encoding, OutcomeError, decode_envelope, decode_outcome, encode_envelope, encode_envelope_as,
    encode_outcome,
};
pub use event::event_view;
pub(crate) use facts::{facts_from, facts_to};
pub use gitops::{failed_build_view, gitops_view};
pub use host::{
    Hello, HostReport, SESSION_TAKEN, decode_grant, decode_heartbeat, decode_hello, decode_host_report,
    encode_grant, encode_heartbeat, encode_hello, encode_host_report,
};
pub use ingress::domain_view;
pub use network::{
    address_range, address_view, decode_map_change, decode_network_report, encode_map_change,
    encode_network_report, port_number,
};
pub use placement::{eligibility_from, preemption, rebalance_view};
pub(crate) use status::role_to;
pub use status::{deployment_status_to, gitops_status_to, problem_view, severity_to, vm_status_to};
pub use task::task_run_view;
pub use vm::{desired, explanation_view, vm_status, vm_view};
pub use volume::volume_view;

/// A protobuf message has a missing or invalid field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ConvertError {
    /// The name of the invalid protobuf field.
    pub field: &'static str,
    /// What is wrong with the field.
    pub problem: String,
}

impl ConvertError {
    pub(crate) fn missing(field: &'static str) -> Self {
        Self { field, problem: "is missing".to_owned() }
    }

    pub(crate) fn of(field: &'static str, problem: &(impl ToString + ?Sized)) -> Self {
        Self { field, problem: problem.to_string() }
    }
}

impl From<ConvertError> for tonic::Status {
    fn from(error: ConvertError) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

/// Parses a 16-byte ID.
pub fn random_id(field: &'static str, bytes: &[u8]) -> Result<[u8; 16], ConvertError> {
    bytes.try_into().map_err(|_| ConvertError::of(field, &format!("expected 16 bytes, got {}", bytes.len())))
}

/// Parses a node name.
pub fn node_name(text: &str) -> Result<NodeName, ConvertError> {
    parse("name", text)
}

/// Parses a node address.
pub fn node_address(text: &str) -> Result<NodeAddress, ConvertError> {
    parse("address", text)
}

/// Parses a VM ID.
pub fn vm_id(text: &str) -> Result<VmId, ConvertError> {
    parse("vm", text)
}

/// Parses a volume ID.
pub fn volume_id(text: &str) -> Result<VolumeId, ConvertError> {
    parse("volume", text)
}

pub(crate) fn volume_name(text: &str) -> Result<VolumeName, ConvertError> {
    parse("volume", text)
}

/// Parses the ID of a secret.
pub fn secret_id(text: &str) -> Result<SecretId, ConvertError> {
    parse("secret", text)
}

/// Parses a text field.
fn parse<T: FromStr<Err: Display>>(field: &'static str, text: &str) -> Result<T, ConvertError> {
    text.parse::<T>().map_err(|error| ConvertError::of(field, &error))
}

/// Parses a text field that is empty if there is no value.
fn parse_optional<T: FromStr<Err: Display>>(
    field: &'static str,
    text: &str,
) -> Result<Option<T>, ConvertError> {
    (!text.is_empty()).then(|| parse(field, text)).transpose()
}

/// The name of a node, or no text if it was removed.
fn name_or_empty(state: &ClusterState, node: NodeId) -> String {
    state.nodes.get(&node).map_or_default(|node| node.name.to_string())
}

fn hash(field: &'static str, bytes: &[u8]) -> Result<Sha256Hash, ConvertError> {
    let bytes = bytes.try_into();
    bytes.map(Sha256Hash).map_err(|_| ConvertError::of(field, "expected 32 bytes"))
}

fn hash_bytes(hash: Sha256Hash) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(&hash.0)
}

pub(crate) fn closure_to(closure: &ClosureRef) -> v1::ClosureRef {
    v1::ClosureRef {
        root: closure.root.to_string(),
        nar_hash: hash_bytes(closure.nar_hash),
        closure_digest: hash_bytes(closure.closure_digest),
        path_count: closure.path_count,
        nar_size: closure.nar_size,
    }
}

/// Validates a closure reference, which must be present.
pub fn closure_from(closure: Option<v1::ClosureRef>) -> Result<ClosureRef, ConvertError> {
    let closure = closure.ok_or_else(|| ConvertError::missing("closure"))?;
    Ok(ClosureRef {
        root: parse("closure.root", &closure.root)?,
        nar_hash: hash("closure.nar_hash", &closure.nar_hash)?,
        closure_digest: hash("closure.closure_digest", &closure.closure_digest)?,
        path_count: closure.path_count,
        nar_size: closure.nar_size,
    })
}

pub(crate) fn legacy_spec_from(json: &str) -> Result<blixard_model::Definition, ConvertError> {
    blixard_model::legacy::read(&decode_json("spec", json)?).map_err(|error| ConvertError::of("spec", &error))
}

/// Converts roles to their proto enum numbers.
pub fn roles_to(roles: &Roles) -> Vec<i32> {
    roles.iter().map(|&role| role_to(role).into()).collect()
}

/// Converts proto role numbers. An unknown role is an error.
pub fn roles_from(roles: &[i32]) -> Result<Roles, ConvertError> {
    let role = |&number: &i32| match v1::Role::try_from(number) {
        Ok(v1::Role::Server) => Ok(Role::Server),
        Ok(v1::Role::Host) => Ok(Role::Host),
        Ok(v1::Role::Builder) => Ok(Role::Builder),
        Ok(v1::Role::Unspecified) | Err(_) => {
            Err(ConvertError::of("roles", &format!("unknown role {number}")))
        }
    };
    roles.iter().map(role).collect()
}

pub(crate) fn health_to(health: &HealthStatus) -> (v1::Health, String) {
    match health {
        HealthStatus::Pending => (v1::Health::Pending, String::new()),
        HealthStatus::Healthy => (v1::Health::Healthy, String::new()),
        HealthStatus::Unhealthy { reason } => (v1::Health::Unhealthy, reason.to_string()),
    }
}

fn health_from(health: i32, reason: String) -> Result<HealthStatus, ConvertError> {
    match v1::Health::try_from(health) {
        Ok(v1::Health::Pending) => Ok(HealthStatus::Pending),
        Ok(v1::Health::Healthy) => Ok(HealthStatus::Healthy),
        Ok(v1::Health::Unhealthy) => Ok(HealthStatus::Unhealthy { reason: reason.into() }),
        Ok(v1::Health::Unspecified) | Err(_) => {
            Err(ConvertError::of("health", &format!("unknown health {health}")))
        }
    }
}

pub(crate) fn report_to(report: &VmReport) -> v1::VmReport {
    use v1::vm_report::{
        Failed, Fetching, FilesGone, Preparing, Report, Running, Starting, Stopped, Succeeded, VolumeGone,
    };
    let failure_cause = report.clone().failure_mut().and_then(data::take_cause);
    let report = match report {
        VmReport::Fetching { generation } => Report::Fetching(Fetching { generation: generation.0 }),
        VmReport::Preparing { generation, last_error } => {
            Report::Preparing(Preparing { generation: generation.0, trouble: last_error.clone() })
        }
        VmReport::Prefetched { generation, last_error } => {
            Report::Copied(Preparing { generation: generation.0, trouble: last_error.clone() })
        }
        VmReport::Starting { generation } => Report::Starting(Starting { generation: generation.0 }),
        VmReport::Running { generation, health } => {
            let (health, reason) = health_to(health);
            Report::Running(Running { generation: generation.0, health: health.into(), reason })
        }
        VmReport::Diagnosed { generation, diagnosis } => {
            Report::Diagnosed(diagnosis::diagnosed_to(*generation, diagnosis))
        }
        VmReport::Stopped => Report::Stopped(Stopped {}),
        VmReport::FilesGone => Report::FilesGone(FilesGone {}),
        VmReport::VolumeGone { volume } => Report::VolumeGone(VolumeGone { name: volume.to_string() }),
        VmReport::Succeeded { generation } => Report::Succeeded(Succeeded { generation: generation.0 }),
        VmReport::Failed { generation, reason } => {
            Report::Failed(Failed { generation: generation.0, reason: reason.to_string() })
        }
        VmReport::HostFailed { generation, reason } => {
            Report::Hindered(Failed { generation: generation.0, reason: reason.to_string() })
        }
    };
    v1::VmReport { report: Some(report), failure_cause }
}

pub(crate) fn report_from(report: Option<v1::VmReport>) -> Result<VmReport, ConvertError> {
    use v1::vm_report::Report;
    let v1::VmReport { report, failure_cause } = report.unwrap_or_default();
    let mut report = match report.ok_or_else(|| ConvertError::missing("report"))? {
        Report::Fetching(fetching) => {
            VmReport::Fetching { generation: GenerationNumber(fetching.generation) }
        }
        Report::Preparing(preparing) => VmReport::Preparing {
            generation: GenerationNumber(preparing.generation),
            last_error: preparing.trouble,
        },
        Report::Copied(copied) => VmReport::Prefetched {
            generation: GenerationNumber(copied.generation),
            last_error: copied.trouble,
        },
        Report::Starting(starting) => {
            VmReport::Starting { generation: GenerationNumber(starting.generation) }
        }
        Report::Running(running) => VmReport::Running {
            generation: GenerationNumber(running.generation),
            health: health_from(running.health, running.reason)?,
        },
        Report::Diagnosed(report) => diagnosis::diagnosed_from(report)?,
        Report::Stopped(_) => VmReport::Stopped,
        Report::FilesGone(_) => VmReport::FilesGone,
        Report::VolumeGone(gone) => VmReport::VolumeGone { volume: volume_name(&gone.name)? },
        Report::Succeeded(succeeded) => {
            VmReport::Succeeded { generation: GenerationNumber(succeeded.generation) }
        }
        Report::Failed(failed) => {
            VmReport::Failed { generation: GenerationNumber(failed.generation), reason: failed.reason.into() }
        }
        Report::Hindered(failed) => VmReport::HostFailed {
            generation: GenerationNumber(failed.generation),
            reason: failed.reason.into(),
        },
    };
    if let Some(failure) = report.failure_mut() {
        data::restore_cause(failure, failure_cause.as_deref());
    }
    Ok(report)
}
