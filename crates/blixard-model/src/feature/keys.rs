//! The keys of a definition that an older cluster cannot store. [`Feature::of_spec`] has those in the stored spec.

use blixard_types::spec::{OnPartition, Speaks, VmKind};

use self::Fallback::{Omit, Refuse};
use super::Feature;
use crate::codec;
use crate::definition::{Backup, Definition, Port, Share, UpdateStrategy};

/// What a deployment does with a key while the cluster lacks its feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    Refuse,
    /// The deployment names the key, and continues without it. This is only for keys that guests have by default.
    Omit,
}

/// A key that a definition uses, and that the first release lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewerKey {
    /// As messages show it.
    pub name: &'static str,
    pub feature: Feature,
    pub fallback: Fallback,
}

impl Definition {
    /// Those of the newest version come first.
    pub fn newer_keys(&self) -> Vec<NewerKey> {
        let mut spec = codec::encode_spec(self);
        // It shares a feature with a key that is refused.
        spec.live_migration = false;
        let update = &self.update;
        let any_port = |is_set: fn(&Port) -> bool| self.ports.values().any(is_set);
        let in_backup = |is_set: fn(&Backup) -> bool| self.backup.as_ref().is_some_and(is_set);
        let refused = [
            (Feature::CheckOptions.label(), Feature::CheckOptions, !self.health.check_options().is_empty()),
            ("`generatedSecrets`", Feature::GeneratedSecrets, !self.generated_secrets.is_empty()),
            (
                "`auth.only`",
                Feature::GuardedPaths,
                any_port(|port| port.auth.as_ref().is_some_and(|auth| !auth.only.is_empty())),
            ),
            (
                "`auth.allowPreflight`",
                Feature::GuardedPaths,
                any_port(|port| port.auth.as_ref().is_some_and(|auth| auth.allow_preflight)),
            ),
            (
                Feature::AuthBesideInterfaces.label(),
                Feature::AuthBesideInterfaces,
                any_port(|port| port.auth.as_ref().is_some_and(|auth| auth.allow_other_interfaces)),
            ),
            ("`allowClientsOn`", Feature::GuardedPaths, any_port(|port| !port.allow_clients_on.is_empty())),
            (
                "`backup.schedule` for cloud-hypervisor or Firecracker",
                Feature::PausedCopies,
                in_backup(|backup| backup.schedule.is_some())
                    && spec.kind == VmKind::Service
                    && !spec.copies_while_running(),
            ),
            ("`renamedFrom`", Feature::Handovers, self.renamed_from.is_some() || self.renames_volumes()),
            ("`autostart`", Feature::Handovers, self.starts_stopped()),
            ("`backup.verify`", Feature::Upkeep, in_backup(|backup| backup.verify.is_some())),
            ("`backup.startEmpty`", Feature::DataIdentity, in_backup(|backup| backup.start_empty)),
            (
                "a share's `disposable`",
                Feature::DataIdentity,
                self.shares.iter().any(|share| share.disposable),
            ),
            ("`auth`", Feature::HttpRoutes, any_port(|port| port.auth.is_some())),
            ("`paths`", Feature::HttpRoutes, any_port(|port| !port.paths.is_empty())),
            ("`redirectFrom`", Feature::HttpRoutes, any_port(|port| !port.redirect_from.is_empty())),
            ("`responseHeaders`", Feature::HttpRoutes, any_port(|port| !port.response_headers.is_empty())),
            ("`speaks`", Feature::HttpRoutes, any_port(|port| port.speaks != Speaks::Http)),
            ("`backup`", Feature::Operations, self.backup.is_some()),
            ("`update.rollbackData`", Feature::Operations, update.rollback_data),
            ("`domains`", Feature::Ingress, any_port(|port| !port.domains.is_empty())),
            ("`preferLocal`", Feature::Ingress, any_port(|port| port.prefer_local)),
            ("`update.strategy`", Feature::Surge, update.strategy == UpdateStrategy::Surge),
            ("`replicas`", Feature::Rollouts, self.replicas.is_some()),
            ("`update.after`", Feature::Rollouts, !update.after.is_empty()),
            ("`update.minHealthyMs`", Feature::Rollouts, update.min_healthy_ms.is_some()),
        ];
        let has_mount_point =
            self.storage().iter().any(|volume| volume.is_recorded() && volume.mount_point.is_some());
        let is_pinned_by_share =
            self.placement.on_partition == OnPartition::Auto && self.shares.iter().any(Share::is_writable);
        let omitted = [
            ("checking a volume's `mountPoint` for changes", Feature::DataIdentity, has_mount_point),
            (
                "`placement.onPartition = \"auto\"` for a writable share",
                Feature::DataIdentity,
                is_pinned_by_share,
            ),
            ("`liveMigration`", Feature::MoveKeys, self.live_migration),
            (
                Feature::AutoOnPartition.label(),
                Feature::AutoOnPartition,
                spec.placement.on_partition == OnPartition::Auto,
            ),
        ];
        let used = |fallback| {
            move |(name, feature, is_used)| bool::then_some(is_used, NewerKey { name, feature, fallback })
        };
        let mut keys: Vec<_> = Feature::of_spec(&spec)
            .map(|feature| NewerKey { name: feature.label(), feature, fallback: Refuse })
            .chain(refused.into_iter().filter_map(used(Refuse)))
            .chain(omitted.into_iter().filter_map(used(Omit)))
            .collect();
        keys.sort_by_key(|key| std::cmp::Reverse(key.feature.since()));
        keys
    }
}
