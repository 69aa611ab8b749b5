//! Scenarios with guests and disks that come from microvm.nix.

use super::Scenario;

pub(super) const SCENARIOS: &[Scenario] = &[];
