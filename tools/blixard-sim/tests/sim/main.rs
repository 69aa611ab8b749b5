//! Tests of the invariants, with fixed seeds. `cargo xtask sim` runs many more.

mod broken_rules;
mod determinism;
mod hosts;
mod recovery;
mod servers;

use std::ops::RangeInclusive;

use blixard_sim::{FaultProfile, Report, run};

/// Runs a profile with these seeds, and asserts that no invariant is violated.
fn run_clean(profile: &FaultProfile, seeds: RangeInclusive<u64>) -> Vec<Report> {
    let seen = |seed| {
        let report = run(profile, seed);
        let broken: Vec<_> = report.violations.iter().map(ToString::to_string).collect();
        assert!(broken.is_empty(), "{report}\n{}\nrepro: {}", broken.join("\n"), report.repro());
        report
    };
    seeds.map(seen).collect()
}
