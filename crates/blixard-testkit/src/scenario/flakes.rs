//! Scenarios with flakes that use the features described in the Nix manual.

use super::Scenario;

pub(super) const SCENARIOS: &[Scenario] = &[];
