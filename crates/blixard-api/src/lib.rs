//! The gRPC API: the code that is generated from `proto/`, and the metadata that accompanies its calls.
//!
//! This crate is internal, so its messages gain fields and variants in any release. It does not depend on the core;
//! `blixard-convert` has the conversions.

#![warn(missing_docs)]

pub mod hint;
pub mod http2;
pub mod missing_input;
pub mod position;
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

/// The largest `limit` of a request for the access log of the ingress.
pub const LOGGED_REQUESTS_MAX: u32 = 1000;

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
