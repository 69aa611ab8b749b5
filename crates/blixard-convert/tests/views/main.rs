//! What clients see of a cluster: each test applies real commands, and then reads the API's view of the state.

#![cfg(test)]

// The core's fixture imports these from the root of its crate.
use blixard_core::{access, cluster, fencing, model, ports, scheduler, time};

#[expect(dead_code, reason = "only the core's own tests use all of it")]
#[path = "../../../blixard-core/src/fixture.rs"]
mod fixture;

mod deploy;
mod history;
mod placement;
mod task;
mod volume;
