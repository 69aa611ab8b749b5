//! The decision logic of Blixard, as pure functions of state, observations, time and a seed.
//!
//! This crate does not use tokio, clocks, randomness, the environment, the file system or the network.
//!
//! | module | contents |
//! |---|---|
//! | [`model`] | the replicated state and its commands |
//! | [`apply`] | the only function that changes the state |
//! | [`deploy`] | validation of an evaluated flake, dry runs and rollout progress |
//! | [`scheduler`] | placement, preemption, draining, rebalancing and standby copies |
//! | [`fencing`] | leases, heartbeats, grants and each host's assignments |
//! | [`host`] | a host's reconcile plan, and its systemd units, shares and images |
//! | [`rollout`] | which VMs a deployment updates next, and whether they have succeeded |
//! | [`network`] | the network map, and each host's links, routes, rules and DNS names |
//! | [`store`] | closure transfers, GC roots and the disk reserve of the Nix store |
//! | [`access`] | users, roles, quotas, API tokens and the permission table |
//! | [`cluster`] | Raft membership, the node directory and recovery |
//! | [`ports`] | the traits through which other crates provide effects |
//!
//! A deployment passes through the first five in that order.

pub mod access;
pub mod apply;
pub mod cluster;
pub mod deploy;
pub mod fencing;
#[cfg(test)]
mod fixture;
pub mod frozen;
pub mod host;
pub mod model;
pub mod network;
pub mod ports;
pub mod rules;
pub mod scheduler;
pub mod store;
pub mod time;
