//! The replicated state, and the only code that changes it.
//!
//! A [`command`] goes through the Raft log, and [`apply`] turns it into a change of the [`state`] on every server.

pub mod apply;
pub mod command;
pub mod principal;
pub mod retention;
pub mod signature;
pub mod state;
pub mod version;
