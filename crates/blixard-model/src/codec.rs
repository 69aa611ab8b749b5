//! The encodings in the records of released programs. They must never change.
//!
//! They keep some concepts in labels, slashes and sentences. Only this module and [`legacy`](crate::legacy) know how, which
//! `cargo xtask tidy` checks. A new concept gets an ordinary field instead.

pub mod console;
pub mod host;
pub mod storage;
pub mod surge;

pub use storage::HasBacking;
