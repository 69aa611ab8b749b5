//! The replicated log on disk.
//!
//! Owns the order of writes and when one is durable. [`LogStore`] is what openraft sees; it keeps
//! the newest entries in memory ([`tail`]) and queues every write, votes and truncations included,
//! to one [`writer`] thread, which makes many writes durable with one commit of a [`LogEngine`].
//! Refuses to know what an entry means.

mod engine;
mod extend;
mod file;
pub mod inspect;
mod store;
mod table;
mod tail;
mod wal;
mod writer;

pub use engine::EngineError;
pub(crate) use engine::LogEngine;
pub use extend::ExtendError;
pub(crate) use file::{LogFile, WAL_SECTORS, newer_version};
pub use store::LogOpenError;
pub(crate) use store::{FoundLog, LogStore};
pub(crate) use tail::Tail;
pub(crate) use writer::WriterHandle;

#[cfg(test)]
mod tests;
