//! The items of `blixard_proto` in release 0.3.0, without the generated code. **Never edit this file.**

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Debug;
use std::fmt::Display;

use blixard_proto::*;

#[rustfmt::skip]
fn released<'a>() {
    literal!(ConvertError { field: &'static str, problem: String });
    implements!(tonic::Status: From<ConvertError>);
    implements!(ConvertError: Clone, Debug, Display, Eq, Error, PartialEq, Send, Sync);

    let _: &[u8] = DESCRIPTORS;
    let _: u32 = ENVELOPE_VERSION;
    literal!(Hello { node: blixard_types::NodeId, daemon: blixard_types::DaemonId, boot: String, facts: _ });
    implements!(Hello: Clone, Debug, Eq, PartialEq, Send, Sync);

    literal!(HostLoad { vms: u64, used: _ });
    implements!(HostLoad: Clone, Copy, Debug, Default, Send, Sync);

    literal!(HostReport { sequence: u64, vm: blixard_types::VmId, epoch: blixard_types::Epoch, report: _ });
    implements!(HostReport: Clone, Debug, Eq, PartialEq, Send, Sync);

    let _: fn(&'a blixard_types::ClosureRef) -> ManifestReader<'a> = ManifestReader::new;
    let _: fn(&'a mut ManifestReader<'a>, v1::ManifestPart) -> Result<(), ConvertError> = ManifestReader::push;
    let _: fn(ManifestReader<'a>) -> Result<blixard_types::Manifest, ConvertError> = ManifestReader::finish;
    implements!(ManifestReader<'a>: Debug, Send, Sync);

    implements!(OutcomeError: Debug, Display, Error, From<serde_json::Error>, Send, Sync);

    let _: &str = RESTART_KEY;
    let _: tonic::Code = SESSION_TAKEN;
    let _: &str = SWITCH_DETAIL;
    let _: usize = UNCOMPRESSED_MAX_BYTES;
    let _: fn(blixard_types::DeploymentId, &[_]) -> v1::DeployEvent = accepted;
    let _: fn(&str) -> Result<Option<blixard_types::network::AddressRange>, ConvertError> = address_range;
    let _: fn(&_, &blixard_types::VmId) -> Option<v1::VmAddress> = address_view;
    let _: fn(&_, Option<&blixard_types::VmId>, _) -> Option<v1::BackupStatus> = backup_status_view;
    let _: fn(_) -> v1::ClosureDiff = closure_diff;
    let _: fn(Option<v1::ClosureRef>) -> Result<blixard_types::ClosureRef, ConvertError> = closure_from;
    let _: fn(&[u8]) -> Option<Vec<u8>> = compress_envelope;
    let _: fn(&[u8]) -> Result<_, ConvertError> = decode_envelope;
    let _: fn(v1::Grant) -> Result<_, ConvertError> = decode_grant;
    let _: fn(&Hello, v1::Heartbeat) -> Result<_, ConvertError> = decode_heartbeat;
    let _: fn(v1::Hello) -> Result<Hello, ConvertError> = decode_hello;
    let _: fn(v1::Report) -> Result<HostReport, ConvertError> = decode_host_report;
    let _: fn(&'static str, &str) -> Result<String, ConvertError> = decode_json;
    let _: fn(v1::NetworkMapChange) -> Result<_, ConvertError> = decode_map_change;
    let _: fn(v1::NetworkReport) -> Result<_, ConvertError> = decode_network_report;
    let _: fn(&[u8]) -> Result<Result<_, _>, OutcomeError> = decode_outcome;
    let _: fn(Option<v1::OpenRepository>) -> Result<_, ConvertError> = decode_repository;
    let _: fn(&_, u64, &_, &BTreeMap<blixard_types::VmId, _>, fn(&blixard_types::VmId) -> bool) -> v1::DeploymentRecord =
        deployment_view;
    let _: fn(i32) -> Result<_, ConvertError> = desired;
    let _: fn(v1::NodeDirectory) -> Result<_, ConvertError> = directory_from;
    let _: fn(&_) -> (v1::NodeDirectory, blixard_types::Sha256Hash) = directory_to;
    let _: fn(&_, _, _) -> v1::IngressDomain = domain_view;
    let _: fn(i32, u32, Option<_>) -> Result<_, ConvertError> = eligibility_from;
    let _: fn(&_) -> Result<Vec<u8>, ConvertError> = encode_envelope;
    let _: fn(&_) -> Result<v1::Grant, ConvertError> = encode_grant;
    let _: fn(&_) -> v1::Heartbeat = encode_heartbeat;
    let _: fn(&Hello) -> v1::Hello = encode_hello;
    let _: fn(&HostReport) -> v1::Report = encode_host_report;
    let _: fn(&'static str, &String) -> Result<String, ConvertError> = encode_json;
    let _: fn(&_) -> v1::NetworkMapChange = encode_map_change;
    let _: fn(&_) -> v1::NetworkReport = encode_network_report;
    let _: fn(&Result<_, _>) -> Result<Vec<u8>, OutcomeError> = encode_outcome;
    let _: fn(_) -> Result<v1::OpenRepository, ConvertError> = encode_repository;
    let _: fn(&_, &_) -> v1::Event = event_view;
    let _: fn(&_, &blixard_types::VmId, &_, &_) -> v1::ExplainVmResponse = explanation_view;
    let _: fn(&_, u64, &_) -> v1::FailedBuild = failed_build_view;
    let _: fn(&blixard_types::ClosureRef) -> v1::FetchRequest = fetch_closure;
    let _: fn(&_, &blixard_types::GitopsName, &_, fn(u64) -> bool) -> v1::GitopsRepository = gitops_view;
    let _: fn(&_) -> BTreeMap<blixard_types::NodeId, HostLoad> = host_loads;
    let _: fn(&v1::FlakeSource) -> Result<_, ConvertError> = locked_source;
    let _: fn(&blixard_types::Manifest) -> Vec<v1::ManifestPart> = manifest_parts;
    let _: fn(&blixard_types::ClosureRef) -> v1::ManifestRequest = manifest_request;
    let _: fn(&str) -> Result<blixard_types::NodeAddress, ConvertError> = node_address;
    let _: fn(&str) -> Result<blixard_types::NodeName, ConvertError> = node_name;
    let _: fn(&_) -> v1::NodeState = node_state;
    let _: fn(&_, blixard_types::NodeId, &_) -> v1::Node = node_view;
    let _: fn(&_, blixard_types::NodeId, &_, HostLoad) -> v1::Node = node_view_with;
    let _: fn(&v1::OfferedSource) -> Result<_, ConvertError> = offered_source;
    let _: fn(&_, &_) -> v1::Operation = operation_view;
    let _: fn(&_, &[_], &BTreeSet<blixard_types::VmId>) -> v1::DeployEvent = planned;
    let _: fn(&_, &[_], &BTreeSet<blixard_types::VmId>) -> Vec<v1::PlannedVm> = planned_vms;
    let _: fn(u32) -> Result<u16, ConvertError> = port_number;
    let _: fn(bool) -> _ = preemption;
    let _: fn(&'static str, &[u8]) -> Result<[u8; 16], ConvertError> = random_id;
    let _: fn(&_, &_) -> v1::RebalanceResponse = rebalance_view;
    let _: fn(v1::Role) -> &'static str = role_name;
    let _: fn(&[i32]) -> Result<_, ConvertError> = roles;
    let _: fn(&_) -> Vec<i32> = roles_to;
    let _: fn(&str) -> Result<blixard_types::SecretId, ConvertError> = secret_id;
    let _: fn(&_, &blixard_types::VmId, &blixard_types::SnapshotName, &_) -> v1::Snapshot = snapshot_view;
    let _: fn(&[_]) -> Vec<v1::SpecChange> = spec_changes;
    let _: fn(&_, &blixard_types::VmId, &_) -> v1::DeployEvent = stage_reached;
    let _: fn(&_, &blixard_types::VmId, &_, Option<&_>) -> v1::TaskRun = task_run_view;
    let _: fn(&str) -> Result<blixard_types::VmId, ConvertError> = vm_id;
    let _: fn(&_, &blixard_types::VmId, &_, Option<&_>, Option<_>) -> (v1::VmStatus, String) = vm_status;
    let _: fn(&_, &blixard_types::VmId, &_, Option<&_>) -> Result<v1::Vm, ConvertError> = vm_view;
    let _: fn(&_, &blixard_types::VmId, &_, Option<&_>, Option<_>) -> Result<v1::Vm, ConvertError> = vm_view_at;
    let _: fn(&str) -> Result<blixard_types::VolumeId, ConvertError> = volume_id;
    let _: fn(&_, &blixard_types::VolumeId, &_) -> v1::Volume = volume_view;
    let _: fn(tonic::Request<String>, bool) -> tonic::Request<String> = with_restart;
    let _: fn(&tonic::Status) -> Option<String> = hint::hint_of;
    let _: fn(tonic::Status, &str) -> tonic::Status = hint::with_hint;
    let _: u32 = http2::SESSION_WINDOW_BYTES;
    let _: fn(&tonic::Status) -> Option<blixard_types::StorePath> = missing_input::missing_input_of;
    let _: fn(tonic::Status, &blixard_types::StorePath) -> tonic::Status = missing_input::with_missing_input;
    let _: fn(&tonic::Status) -> Option<SourcePosition> = position::position_of;
    let _: fn(tonic::Status, &SourcePosition) -> tonic::Status = position::with_position;
    let _: &str = principal::PRINCIPAL;
    let _: fn(_) -> Option<tonic::metadata::MetadataValue<tonic::metadata::Ascii>> = principal::principal_value;
    let _: fn(&tonic::metadata::MetadataMap) -> Result<Option<_>, tonic::Status> = principal::told_principal;
    let _: fn(&tonic::Status) -> Option<tonic::Status> = status_limit::shortened;
    use blixard_proto::{split_console as _, SourcePosition as _, certificate_problem as _, ingress_problems as _};
    literal!(SourcePosition { file: String, line: u64, column: u64 });
    implements!(SourcePosition: Clone, Debug, Eq, Send, Sync);
    let _: fn(&str) -> (&str, Option<&str>) = split_console;
    let _: fn(&_, &blixard_types::Domain, _) -> Option<String> = certificate_problem;
    let _: fn(&_) -> Vec<String> = ingress_problems;
}
