//! Scenarios with the ways in which Blixard and Nix are installed.

use super::Scenario;

pub(super) const SCENARIOS: &[Scenario] = &[];
