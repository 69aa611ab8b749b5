//! A cluster in one thread, and what can go wrong with it.
//!
//! Owns a deterministic simulation of the consensus of `blixard-raft` as it ships: the same log,
//! the same checkpoints, the same openraft, on disks, files, a network, clocks and random numbers that
//! follow from a seed. A run forms a cluster, lets things go wrong, heals all, and then asks for
//! liveness; [`Violation`]s are the promises that it saw broken. Nothing here is part of a shipped
//! binary.
//!
//! | module | owns |
//! |---|---|
//! | [`profile`] | what goes wrong in a run, and how often |
//! | [`simulation`] | a run from its beginning to its report |
//! | [`net`] | the network |
//! | [`disk`] | the disk of a node, and what a crash leaves of it |
//! | [`invariants`] | the promises, looked at all the time |
//! | `server` | the code of a server on a node, its clients, and watchers |
//! | `machine`, `host` | the machine under a node, and the host agent on it |
//! | `join` | a machine that joins |
//! | `workload` | who deploys, stops, starts and moves vms |
//! | `event_history` | all that has happened |
//! | `executions` | that no vm is executed twice, or when its placement is over |
//! | [`history`], [`linear`] | what clients saw, and whether it is linearizable |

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
pub mod profile;
pub mod registers;
pub mod rng;
mod server;
mod shared;
pub mod simulation;
mod workload;

pub use invariants::Violation;
pub use profile::{BrokenRule, Fault, FaultProfile, Program};
pub use simulation::{Report, run};
