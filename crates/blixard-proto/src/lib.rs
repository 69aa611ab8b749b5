//! The gRPC API, and all conversions between its messages and the types of `blixard-types` and `blixard-core`.
//!
//! This crate contains the generated code, the conversions, and the encoding of commands and outcomes. It validates
//! external input once, so that other crates see only valid names, paths and specs.
//!
//! Out of scope: which node sends a message, and when.

#![warn(missing_docs)]

mod convert;
pub mod hint;
pub mod http2;
pub mod missing_input;
pub mod position;
pub mod principal;
pub mod status_limit;

/// Generated from `proto/blixard/v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    reason = "generated code; the documentation is in the .proto files"
)]
pub mod v1 {
    tonic::include_proto!("blixard.v1");
}

/// The `FileDescriptorSet` of [`v1`], encoded, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

pub use blixard_core::model::exit::split_console;
pub use blixard_core::ports::nix::SourcePosition;
pub use blixard_core::status::ingress::{certificate_problem, ingress_problems};
pub use convert::closure::{ManifestReader, closure_from, fetch_closure, manifest_parts, manifest_request};
pub use convert::cluster::{HostLoad, host_loads, node_state, node_view, node_view_with, role_name};
pub use convert::command::compress::{UNCOMPRESSED_MAX_BYTES, compress_envelope};
pub use convert::command::{ENVELOPE_VERSION, decode_envelope, encode_envelope};
pub use convert::data::{
    backup_status_view, decode_json, decode_repository, encode_json, encode_repository, operation_view,
    snapshot_view,
};
pub use convert::deploy::{accepted, locked_source, offered_source, planned, planned_vms, stage_reached};
pub use convert::deployment::deployment_view;
pub use convert::diff::{closure_diff, spec_changes};
pub use convert::directory::{directory_from, directory_to};
pub use convert::event::event_view;
pub use convert::fence::eligibility_from;
pub use convert::gitops::{failed_build_view, gitops_view};
pub use convert::host::{
    Hello, HostReport, SESSION_TAKEN, decode_grant, decode_heartbeat, decode_hello, decode_host_report,
    encode_grant, encode_heartbeat, encode_hello, encode_host_report,
};
pub use convert::ingress::domain_view;
pub use convert::membership::roles_to;
pub use convert::network::{
    address_range, address_view, decode_map_change, decode_network_report, encode_map_change,
    encode_network_report, port_number,
};
pub use convert::outcome::{OutcomeError, decode_outcome, encode_outcome};
pub use convert::placement::{preemption, rebalance_view};
pub use convert::secret::secret_id;
pub use convert::task::task_run_view;
pub use convert::vm::{desired, explanation_view, vm_status, vm_view, vm_view_at};
pub use convert::volume::volume_view;
pub use convert::{ConvertError, node_address, node_name, random_id, roles_from as roles, vm_id, volume_id};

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
