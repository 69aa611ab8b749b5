//! Checks that `blixard-proto` and `blixard-types` keep the API of release 0.3.0.

#![cfg(test)]

mod client;
mod messages;
mod stubs;
