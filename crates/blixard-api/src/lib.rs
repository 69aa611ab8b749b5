//! The gRPC API: the code that is generated from `proto/`, and the metadata that accompanies its calls.
//!
//! This crate is internal, so its messages gain fields and variants in any release. It does not depend on the core;
//! `blixard-convert` has the conversions.

#![warn(missing_docs)]

pub mod hint;
pub mod http2;
pub mod missing_input;
pub mod position;
pub mod reason;
pub mod restart;
pub mod status_limit;
pub mod view;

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

impl From<v1::GuestJournalRequest> for v1::JournalQuery {
    fn from(request: v1::GuestJournalRequest) -> Self {
        let v1::GuestJournalRequest { vm, unit, tail, follow, since_ms, generation } = request;
        Self { vm, units: vec![unit], max_priority: None, tail, follow, since_ms, generation }
    }
}
