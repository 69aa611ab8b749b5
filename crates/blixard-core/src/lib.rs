//! The decision logic of Blixard, as pure functions of state, observations, time and a seed.
//!
//! This crate does not use tokio, clocks, randomness, the environment, the file system or the network.
//!
//! The code is arranged by subject: [`cluster`], [`access`], [`vm`], [`scheduler`], [`fencing`], [`deploy`],
//! [`rollout`], [`data`], [`network`], [`ingress`], [`secret`], `task`, [`gitops`] and [`notify`]. Each uses the same
//! file names. A file imports only from the rows above its own, which `cargo xtask tidy` checks.
//!
//! | file | contents |
//! |---|---|
//! | `state`, `command`, `error` | the subject's replicated records, commands and rejections; [`model`] joins them |
//! | `rules` | the versioned checks that `apply`, the planners and the servers share |
//! | `frozen` | the planners that `apply` runs for released commands |
//! | `apply` | the effect of each command; [`apply`] is the only entry |
//! | any other | the current planners, which change nothing, and which `apply` never runs |
//!
//! Four modules serve all subjects: [`ports`] has the traits through which other crates provide effects, [`host`] the
//! reconcile plan of a host, [`status`] what users see, and [`problems`] everything that needs an operator.

pub mod access;
pub mod apply;
pub mod cluster;
pub mod data;
pub mod deploy;
pub mod fencing;
#[cfg(test)]
mod fixture;
pub mod gitops;
pub mod hash;
pub mod host;
pub mod ingress;
pub mod last_copy;
pub mod model;
pub mod network;
pub mod notify;
pub mod ports;
pub mod problems;
pub mod rollout;
pub mod rules;
pub mod schedule;
pub mod scheduler;
pub mod secret;
pub mod status;
pub mod store;
mod task;
pub mod vm;

pub use blixard_model::time;
