//! Validates the rollout settings.

use super::{Promote, Rollout, UpdateStrategy};
use crate::definition::input::{range, rule_broken};
use crate::definition::{Claim, Definition, Identity, SpecError, VmKind, VolumeKind};
use crate::settings::routing;

const REPLICAS_MAX: u64 = super::REPLICAS_MAX as u64;
const MIN_HEALTHY_MAX_MS: u64 = 86_400_000;

impl Rollout {
    /// Checks the limits of the settings, and that they suit the spec.
    ///
    /// # Errors
    /// Returns the first problem and its key.
    pub fn validate(&self, spec: &Definition) -> Result<(), SpecError> {
        const NEEDS_REPLICAS: &str = "this needs `replicas`";
        range("replicas", self.replicas.unwrap_or(1).into(), 1..=REPLICAS_MAX)?;
        range("update.maxParallel", self.max_parallel.into(), 1..=REPLICAS_MAX)?;
        range("update.minHealthyMs", self.min_healthy(), 0..=MIN_HEALTHY_MAX_MS)?;
        if let Some(replicas) = self.replicas {
            check_replicable(replicas, spec)?;
            range("update.canary", self.canary.into(), 0..=replicas.into())?;
        } else if self.max_parallel != 1 {
            return rule_broken("update.maxParallel".to_owned(), &self.max_parallel, NEEDS_REPLICAS);
        } else if self.canary != 0 {
            return rule_broken("update.canary".to_owned(), &self.canary, NEEDS_REPLICAS);
        }
        if self.promote == Promote::Manual && self.canary == 0 {
            return rule_broken("update.promote".to_owned(), &"manual", "this needs `update.canary`");
        }
        if spec.kind == VmKind::Task && self.min_healthy() != 0 {
            let rule = "a task has no health; VMs that come after it wait until it has succeeded";
            return rule_broken("update.minHealthyMs".to_owned(), &self.min_healthy(), rule);
        }
        if self.strategy == UpdateStrategy::Surge
            && let Some(obstacle) = spec.surge_obstacle()
        {
            return rule_broken("update.strategy".to_owned(), &"surge", obstacle);
        }
        routing::validate(&self.routes, spec)?;
        self.protection.validate(spec, self.replicas.is_some())
    }
}

/// Rejects a spec with a value that its replicas cannot share.
fn check_replicable(replicas: u32, spec: &Definition) -> Result<(), SpecError> {
    let claim = spec.claims().into_iter().find(|claim| !matches!(claim, Claim::Port(..)));
    let rule = match claim {
        _ if spec.kind == VmKind::Task => "a task cannot have replicas",
        Some(Claim::VsockCid(_)) => "the replicas would share one `vsockCid`; remove it",
        Some(_) if spec.interfaces.is_empty() => {
            "the replicas would share a `mac` in `network.lans`; remove it"
        }
        Some(_) => "the replicas would share the MAC addresses in `interfaces`; use `network.mode` instead",
        None if spec.places().next().is_some() => {
            "the replicas would keep their state at the same path; use a relative one"
        }
        None if spec.has_volume(VolumeKind::Shared) => {
            "the replicas would write to the same shared volume; use a local volume, of which each gets its own"
        }
        None if spec.identity.as_ref().is_some_and(|identity| *identity != Identity::default()) => {
            "the replicas would share `identity.hostName` or `identity.machineId`; remove them"
        }
        None => return Ok(()),
    };
    rule_broken("replicas".to_owned(), &replicas, rule)
}
