//! Decisions: cluster state and `apply`, scheduling, the host's reconcile plan.
//!
//! Owns: every rule of the cluster, as pure functions of state, observations, time and seed, and the
//! ports through which effects come in. Refuses to know: tokio, clocks, randomness, environment, file
//! system, network.
//!
//! The path of a deployment, by module: [`eligibility`] checks what a flake gave, [`apply`] makes its
//! generations, [`schedule`] picks hosts, [`drain`] empties them, [`assignment`] says what a host is granted, [`reconcile`]
//! what the host does about it, [`mod@unit`] what systemd is told, [`rollout`] how far it has come.

pub mod cluster;
pub mod deploy;
pub mod fencing;
#[cfg(test)]
mod fixture;
pub mod host;
pub mod ports;
pub mod scheduler;
pub mod state_machine;
pub mod store;
