//! Leases and fencing: at most one host runs a VM, despite partitions, pauses, crashes and clock drift.
//!
//! - [`state::timings`]: the lease duration and the heartbeat timeout.
//! - [`leader`]: when a leader may grant a lease, and when it may declare a host lost.
//! - [`grant`]: which grants a host accepts.
//! - [`crate::host::lease`]: what a host may start while the lease watchdog enforces the deadline.
//! - [`clock`]: whether a clock can be trusted.
//!
//! The replicated part is [`crate::model::Fencing`]. Out of scope: killing VMs, which the lease watchdog
//! does, and reading clocks. docs/design/fencing.md defines the numbered lease rules.
//!
//! ```text
//!  host                                     leader
//!  s = now ── heartbeat n ────────────────▶ r = now
//!                                           one quorum round, started after r
//!  D = max(D, s + L) ◀── grant n, L, set ── unless the host is lost, or NodeLost is being proposed
//!  at D: all VMs are killed, within G       more than W after r: NodeLost
//! ```
//! The lease runs from s, and s precedes r. So every VM has stopped by r + W, provided that W ≥ (L + G)(1 + ρ)/(1 −
//! ρ) + tick.

pub(crate) mod apply;
pub mod assignment;
pub mod clock;
pub(crate) mod command;
pub mod declare_lost;
pub mod grant;
pub mod leader;
pub(crate) mod rules;
pub mod state;
#[cfg(test)]
mod tests;

pub use leader::{Duty, GrantDenied, LeaderLeases};
