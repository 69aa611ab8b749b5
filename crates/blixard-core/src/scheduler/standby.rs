//! Closures on hosts that do not run their VM: where they are, and when a move may rely on one.

pub mod locations;
pub(crate) mod moves;
