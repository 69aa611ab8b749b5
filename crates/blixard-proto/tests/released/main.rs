//! Checks that `blixard-proto` and `blixard-types` keep the API of release 0.3.0.

#![cfg(test)]

// The core's fixture imports these from the root of its crate.
use blixard_core::{model, scheduler, time};

#[expect(dead_code, reason = "only the core's own tests use all of it")]
#[path = "../../../blixard-core/src/fixture.rs"]
mod fixture;

mod client;
mod messages;
mod stubs;
mod views;
mod wire;
