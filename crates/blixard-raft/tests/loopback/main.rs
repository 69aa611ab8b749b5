//! Tests of the gRPC transport on the loopback interface.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test helpers")]

mod contract;
mod fixture;
mod nodes;
