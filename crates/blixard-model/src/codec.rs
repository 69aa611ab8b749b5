//! The encodings that released programs store and exchange. They must never change.
//!
//! They split a definition over three types, and keep some of its concepts in labels, slashes and
//! sentences. Only this module knows how, which `cargo xtask tidy` checks. A new concept gets an ordinary field instead.
//!
//! Decoding reads stored data exactly as those releases do, because `apply` depends on it.

mod decode;
mod encode;
pub mod exit;
pub mod host;
pub mod labels;
pub mod reason;
pub mod storage;
pub mod surge;

pub use decode::{decode, decode_spec};
pub use encode::{encode_data_settings, encode_protection, encode_rollout, encode_routes, encode_spec};
pub use labels::{SpecLabels, SwitchOrder};
pub use storage::HasBacking;
