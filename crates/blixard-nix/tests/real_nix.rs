//! Tests the adapter against a real Nix: the contract shared with the fake, and Nix-specific behaviour.
//!
//! Needs `nix`, `nix-store`, a writable store, and builds that can run `/bin/sh`, `mkdir` and `chmod`.
//! `cargo xtask e2e nix_adapter` runs these tests on a test host.

#[cfg(test)]
mod real_nix {
    pub(crate) mod fixture;

    mod cache;
    mod contract;
    mod failures;
    mod hostile;
    mod microvm_nix;
    mod roots;
    mod uploads;
}
