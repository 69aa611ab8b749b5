//! Tiers and areas, which select the scenarios of a run.

/// The suite that a scenario belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
