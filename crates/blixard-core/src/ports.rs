//! What core asks of the outside: narrow traits with boxed futures, one outside thing each.
//!
//! An adapter crate implements one; `blixard-fakes` holds a fake that passes the same contract
//! tests; `blixardd` hands them in. No implementation decides anything.

pub mod accounts;
pub mod clock;
pub mod closure;
pub mod consensus;
pub mod devices;
pub mod health;
pub mod journal;
pub mod lease_watchdog;
pub mod members;
pub mod networks;
pub mod nix;
pub mod peer;
pub mod sandbox;
pub mod signer;
pub mod sleep_inhibitor;
pub mod sources;
pub mod units;
pub mod volumes;

pub use clock::{BootMillis, Clock, Entropy, RawMillis, UnixMillis};
pub use futures_core::future::BoxFuture;
pub use futures_core::stream::BoxStream;
