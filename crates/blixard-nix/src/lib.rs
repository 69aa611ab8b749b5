//! Nix adapter: source uploads, fetches from Git, evaluation, builds, closure queries and GC roots.
//!
//! Runs `nix` and `nix-store`, parses their output, and manages Blixard's GC roots directory. Out of scope:
//! interpreting specs and deciding which generations to keep.

mod batches;
mod build;
mod build_logs;
mod cache;
mod caches;
mod cli;
mod closure;
mod command;
mod dump_db;
mod evaluate;
mod garbage;
mod git;
mod guest_contents;
mod inputs;
mod internal_json;
mod memory;
mod outputs;
mod query;
mod released;
mod roots;
#[cfg(test)]
mod testing;
mod upload_spool;

pub use build_logs::LogFiles;
pub use cache::CacheOptions;
pub use cli::{BuildLimits, DEFAULT_ROOTS, EvaluationLimits, NixCli, NixCliOptions, SourceLimits};
pub use git::Git;
