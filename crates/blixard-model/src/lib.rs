//! The internal model that the core and the clients share. Unlike `blixard-types`, it may change in any release.
//!
//! This crate uses no I/O, async, time or randomness.

pub mod certificate;
pub mod codec;
mod feature;
pub mod rollout_wait;
pub mod time;
mod version;

pub use feature::Feature;
pub use version::StateMachineVersion;
