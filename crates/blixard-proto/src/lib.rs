//! The gRPC API of release 0.3.0, for Rust programs that were written against it. Later daemons serve it too.
//!
//! This crate is frozen: it gains and loses no item, field or variant. For newer fields, generate a client from `proto/`.
//! The types of `blixard-core` in its signatures are internal, and may change.

#![warn(missing_docs)]

mod transcode;
mod views;
mod wire;

/// Generated from the descriptors of release 0.3.0.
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

pub use blixard_api::compat::{RESTART_KEY, SWITCH_DETAIL, with_restart};
pub use blixard_api::position::SourcePosition;
pub use blixard_convert::{
    ConvertError, ENVELOPE_VERSION, Hello, HostLoad, HostReport, OutcomeError, SESSION_TAKEN,
    UNCOMPRESSED_MAX_BYTES, address_range, compress_envelope, decode_envelope, decode_json, decode_outcome,
    desired, eligibility_from, encode_envelope, encode_json, encode_outcome, host_loads, node_address,
    node_name, port_number, preemption, random_id, roles_from as roles, roles_to, secret_id, vm_id,
    volume_id,
};
pub use blixard_core::status::ingress::{certificate_problem, ingress_problems};
pub use blixard_model::codec::exit::split_console;
pub use views::*;
pub use wire::*;

/// The hint in a gRPC status, which tells the user how to resolve the error.
pub mod hint {
    pub use blixard_api::hint::{hint_of, with_hint};
}

/// HTTP/2 settings that clients and listeners share.
pub mod http2 {
    pub use blixard_api::http2::SESSION_WINDOW_BYTES;
}

/// The flake input that the builder needs from the caller, in a gRPC status.
pub mod missing_input {
    pub use blixard_api::missing_input::{missing_input_of, with_missing_input};
}

/// The source position of a failed evaluation, in a gRPC status.
pub mod position {
    pub use blixard_api::position::{position_of, with_position};
}

/// The original caller of a forwarded call.
pub mod principal {
    pub use blixard_convert::principal::{PRINCIPAL, principal_value, told_principal};
}

/// Shortens a gRPC status until it fits into HTTP/2 headers.
pub mod status_limit {
    pub use blixard_api::status_limit::shortened;
}
