//! Leases: the heartbeats of hosts, their grants, and the pause of failover.

pub mod leader;
pub(crate) mod service;
