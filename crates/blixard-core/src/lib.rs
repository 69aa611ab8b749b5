//! The decision logic of Blixard, as pure functions of state, observations, time and a seed.
//!
//! This crate does not use tokio, clocks, randomness, the environment, the file system or the network.
//!
//! A module imports only from those above it in this table, which `cargo xtask tidy` checks.
//!
//! | module | contents |
//! |---|---|
//! | [`time`] | points in time |
//! | [`model`] | the replicated state, its commands and rejections, and the table of features |
//! | [`rules`] | the versioned checks that `apply`, the planners and the servers share |
//! | [`frozen`] | the planners that `apply` runs for released commands |
//! | [`apply`] | the only function that changes the state |
//! | [`scheduler`] | placement, preemption, draining, rebalancing and standby copies |
//! | [`schedule`] | the due times of tasks and backups |
//! | [`fencing`] | leases, heartbeats, grants and each host's assignments |
//! | [`network`] | the network map, and each host's routes, rules and DNS names |
//! | [`store`] | closure transfers, GC roots and the disk reserve of the Nix store |
//! | [`access`] | the permission table, and the preview of a policy |
//! | [`notify`] | which problems a receiver is told of, when, and in what words |
//! | [`ports`] | the traits through which other crates provide effects |
//! | [`host`] | a host's lease and reconcile plan, and its systemd units, shares and images |
//! | [`cluster`] | Raft membership, the node directory and recovery |
//! | [`deploy`] | validation of an evaluated flake, dry runs and progress |
//! | [`status`] | the statuses that users see |
//! | [`problems`] | everything that needs an operator |

pub mod access;
pub mod apply;
pub mod backups;
pub mod cluster;
pub mod deploy;
pub mod fencing;
#[cfg(test)]
mod fixture;
pub mod frozen;
pub mod hash;
pub mod host;
pub mod last_copy;
pub mod model;
pub mod network;
pub mod notify;
pub mod ports;
pub mod problems;
pub mod rules;
pub mod schedule;
pub mod scheduler;
pub mod secret_formats;
pub mod status;
pub mod store;

pub use blixard_model::time;
