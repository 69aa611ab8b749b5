//! In-memory stand-ins for the outside, one for each port.
//!
//! Owns: fakes that pass the same contract tests as what they stand for. Refuses to know: who uses
//! them.

pub mod accounts;
pub mod devices;
pub mod journal;
pub mod lease_watchdog;
pub mod networks;
pub mod nix;
pub mod peers;
pub mod sandbox;
pub mod sleep_inhibitor;
pub mod units;
pub mod volumes;
