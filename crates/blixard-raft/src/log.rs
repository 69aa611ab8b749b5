//! The replicated log on disk.
//!
//! [`LogStore`] is openraft's interface. It keeps the newest entries in memory ([`tail`]) and queues every write in
//! order, including votes and truncations, to one [`writer`] thread. That thread makes many writes durable with one
//! commit of a [`LogEngine`].

mod engine;
mod file;
pub mod inspect;
mod store;
mod table;
mod tail;
mod wal;
mod writer;

pub use engine::EngineError;
pub(crate) use engine::LogEngine;
pub(crate) use file::{LogFile, WAL_SECTORS, newer_version};
pub use store::{ExtendError, LogOpenError};
pub(crate) use store::{FoundLog, LogStore};
pub(crate) use tail::Tail;
pub(crate) use writer::WriterHandle;

#[cfg(test)]
mod tests;
