//! Deterministic simulation of a cluster in one thread.
//!
//! It runs the shipped consensus code of `blixard-raft` (log, checkpoints and openraft) on disks, a network, clocks and
//! random numbers that all derive from a seed. A run forms a cluster, injects faults, heals them and then checks
//! liveness. Each broken invariant is a [`Violation`]. Nothing here is part of a shipped binary.
//!
//! | module | purpose |
//! |---|---|
//! | [`profile`] | which faults a run injects, and how often |
//! | [`simulation`] | a run from start to report |
//! | [`net`] | the network |
//! | [`disk`] | a node's disk, and what survives a crash |
//! | [`invariants`] | the invariants that are checked throughout a run |
//! | `server` | the server code on a node, its clients and watchers |
//! | `machine`, `host` | the machine under a node, and its host agent |
//! | `join` | joining a machine to the cluster |
//! | `recovery` | a run in which the cluster is recovered, and the other servers rejoin |
//! | `workload` | a client that deploys, stops, starts and moves VMs |
//! | `event_history` | the complete event history |
//! | `executions` | checks that no VM runs twice or after its placement has ended |
//! | [`history`], [`linear`] | what clients observed, and whether it is linearizable |

mod budget;
pub mod disk;
mod event_history;
mod executions;
pub mod history;
mod host;
pub mod invariants;
mod join;
pub mod linear;
mod log_corruption;
mod machine;
pub mod net;
mod node;
mod outages;
pub mod profile;
mod records;
mod recovery;
pub mod registers;
pub mod rng;
mod server;
mod shared;
pub mod simulation;
mod wall_clocks;
mod workload;

// Only selects features; see the manifest.
use regex_syntax as _;

pub use invariants::Violation;
pub use profile::{BrokenRule, Fault, FaultProfile, Program};
pub use simulation::{Report, run};
