//! Ports: the traits through which the core reaches external systems, one narrow trait with boxed futures for each
//! system.
//!
//! An adapter crate implements each port, `blixard-fakes` has a fake that passes the same contract tests, and
//! `blixardd` wires them together. Implementations make no decisions.

pub mod accounts;
pub mod backoff;
pub mod build_logs;
pub mod changes;
pub mod clock;
pub mod closure;
pub mod consensus;
pub mod copies;
pub mod devices;
pub mod files;
pub mod git;
pub mod health;
pub mod host_network;
pub mod hypervisor;
pub mod ingress;
pub mod journal;
pub mod lease_watchdog;
pub mod members;
pub mod meter;
pub mod migration;
pub mod mirror;
pub mod moves;
pub mod nix;
pub mod pause;
pub mod peer;
pub mod places;
pub mod rbd;
pub mod sandbox;
pub mod signer;
pub mod sleep_inhibitor;
pub mod sources;
pub mod taps;
pub mod units;
pub mod volumes;
pub mod webhook;

pub use clock::{Clock, Entropy};
pub use futures_core::future::BoxFuture;
pub use futures_core::stream::BoxStream;
