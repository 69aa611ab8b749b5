//! Tiers, areas and shards, which select the scenarios of a run.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::{Scenario, all};

/// The suite that a scenario belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// Runs in `cargo xtask test`, and therefore in CI, which has a budget of 35 minutes.
    Ci,
    /// Runs only in `cargo xtask test --all`: fault injection, and scenarios that take minutes.
    Long,
}

/// The part of Blixard that a scenario tests, as in `cargo xtask e2e --area NAME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Area {
    /// Membership, consensus, backups and recovery.
    Cluster,
    /// Snapshots, backups of volumes, and rollbacks and rehearsals with data.
    Data,
    /// Flakes, plans, rollouts and rollbacks.
    Deploy,
    /// Leases, fencing and dead hosts.
    Failover,
    /// A guest's life cycle, health, disks and tasks, and access to it.
    Guest,
    /// The daemon and systemd on one host.
    Host,
    /// Packages and upgrades.
    Install,
    /// Metrics, traces and the dashboard.
    Monitoring,
    Network,
    /// The flake, the NixOS modules, the profiles and microvm.nix.
    Nix,
    /// Placement, drains and quotas.
    Scheduling,
    /// API access, secrets and untrusted input.
    Security,
    /// The Nix store: closure transfer and garbage collection.
    Store,
}

impl Area {
    /// The name on the command line.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl FromStr for Area {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let areas: BTreeSet<Self> = all().map(|scenario| scenario.area).collect();
        areas.iter().copied().find(|area| area.name() == name).ok_or_else(|| {
            let names: Vec<String> = areas.iter().map(|area| area.name()).collect();
            format!("unknown area; available: {}", names.join(", "))
        })
    }
}

/// Part `number` of `count` parts of the whole suite, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shard {
    number: usize,
    count: usize,
}

impl Shard {
    /// The only part of an undivided suite.
    pub const WHOLE: Self = Self { number: 1, count: 1 };

    /// The scenarios of this part, in the order of [`all`].
    ///
    /// Scenarios of one tier and area take similar times, so each such group is spread evenly over the parts.
    pub fn scenarios(self) -> Vec<Scenario> {
        let mut sorted: Vec<Scenario> = all().collect();
        sorted.sort_by_key(|scenario| (scenario.tier, scenario.area, scenario.name));
        let part = sorted.iter().skip(self.number - 1).step_by(self.count);
        let names: BTreeSet<&str> = part.map(|scenario| scenario.name).collect();
        all().filter(|scenario| names.contains(scenario.name)).collect()
    }

    /// No part has fewer scenarios than the last one.
    pub const fn is_last(self) -> bool {
        self.number == self.count
    }
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers =
            text.split_once('/').and_then(|(number, count)| number.parse().ok().zip(count.parse().ok()));
        let (number, count) = numbers.ok_or("expected K/N with two whole numbers, such as 1/4")?;
        let scenarios = all().count();
        if !(1..=scenarios).contains(&count) {
            return Err(format!("N must be between 1 and the number of scenarios, {scenarios}"));
        }
        if !(1..=count).contains(&number) {
            return Err(format!("K must be between 1 and {count}"));
        }
        Ok(Self { number, count })
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.number, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(count: usize) -> Vec<Vec<Scenario>> {
        (1..=count).map(|number| Shard { number, count }.scenarios()).collect()
    }

    #[test]
    fn each_scenario_is_in_exactly_one_shard() {
        let mut expected: Vec<&str> = all().map(|scenario| scenario.name).collect();
        expected.sort_unstable();
        for count in [1, 2, 7, expected.len()] {
            let mut names: Vec<&str> = parts(count).concat().iter().map(|scenario| scenario.name).collect();
            names.sort_unstable();
            assert_eq!(names, expected, "{count} shards");
        }
    }

    #[test]
    fn shards_share_each_tier_and_area_evenly() {
        let parts = parts(4);
        for Scenario { tier, area, .. } in all() {
            let in_group = |scenario: &&Scenario| (scenario.tier, scenario.area) == (tier, area);
            let sizes: BTreeSet<usize> =
                parts.iter().map(|part| part.iter().filter(in_group).count()).collect();
            assert!(sizes.last().unwrap() - sizes.first().unwrap() <= 1, "{tier:?} {area:?}: {sizes:?}");
        }
    }

    #[test]
    fn invalid_shard_error_names_the_limit() {
        assert_eq!("2/3".parse(), Ok(Shard { number: 2, count: 3 }));
        for (text, expected) in [
            ("2", "expected K/N"),
            ("-1/3", "expected K/N"),
            ("1/2/3", "expected K/N"),
            ("0/3", "K must be between 1 and 3"),
            ("4/3", "K must be between 1 and 3"),
            ("1/0", "N must be between 1 and"),
            ("1/5000", "N must be between 1 and"),
        ] {
            let error = text.parse::<Shard>().unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    #[test]
    fn unknown_area_error_lists_available_ones() {
        assert_eq!("nix".parse(), Ok(Area::Nix));
        let error = "nics".parse::<Area>().unwrap_err();
        assert!(error.starts_with("unknown area; available: cluster, data, "), "{error}");
    }
}
