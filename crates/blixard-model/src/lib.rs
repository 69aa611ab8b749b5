//! The internal model that the core and the clients share. Unlike `blixard-types`, it may change in any release.
//!
//! This crate uses no I/O, async, time or randomness.

pub mod alike;
pub mod certificate;
pub mod codec;
pub mod definition;
mod feature;
mod host_settings;
pub mod legacy;
pub mod path_set;
pub mod rollout_wait;
pub mod settings;
mod start_orders;
pub mod stored;
pub mod time;
mod version;

pub use definition::{Backing, Definition, SpecError};
pub use feature::Feature;
pub use host_settings::HostSettings;
pub use settings::{GuardedPaths, GuardedPorts, Settings};
pub use start_orders::{StartOrders, SwitchOrder};
pub use stored::{Specs, StoredDefinition};
pub use version::{StateMachineVersion, UPGRADE_STEPS};
