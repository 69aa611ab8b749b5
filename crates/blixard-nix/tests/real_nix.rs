//! Tests the adapter against a real Nix: the contract shared with the fake, and Nix-specific behaviour.
//!
//! Needs `nix`, `nix-store`, a writable store, and builds that can run `/bin/sh`, `mkdir` and `chmod`. Without Nix,
//! each test reports that it was skipped. `cargo xtask e2e nix_adapter` runs them on a test host that has Nix.

#[cfg(test)]
mod real_nix {
    pub(crate) mod fixture;

    mod contract;
    mod failures;
    mod hostile;
    mod roots;
    mod uploads;
}
