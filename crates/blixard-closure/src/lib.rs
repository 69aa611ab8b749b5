//! Closure transfer between nodes: NAR encoding, fetching, store import and the binary cache.
//!
//! The core crate decides which closure is needed, which peers have it, what may be served and what fits. A path counts
//! as present only once Nix has registered it.

mod block_file;
mod cache;
mod downloads;
mod fetch;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod import;
mod key;
mod limits;
mod nar;
mod serve;
#[cfg(test)]
mod testing;

pub use cache::{Cache, CacheOptions};
pub use downloads::Downloads;
pub use fetch::{Fetcher, PeerAccess};
pub use import::client::ImporterCommand;
pub use import::root::{ImporterError, ImporterOptions, isolate, run as run_importer};
pub use key::{FileSigner, SignerError};
pub use limits::{FetchLimits, ServeLimits};
pub use serve::{Caller, ClosureServer, Parts};
