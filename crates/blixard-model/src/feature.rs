//! The features of Blixard, each with the state machine version that introduced it.
//!
//! This table is the only place that compares versions with numbers. Replaying a log depends on it, so the version of a
//! released feature never changes. Versions 1 and 9 to 12 were released.
//!
//! The features up to version 12 exist only to replay stored logs. A cluster without [`Feature::Changes`] accepts no
//! change, so other code may assume them.

use crate::definition::{CheckTarget, MovePolicy, NetworkMode, OnPartition, VolumeKind};
use crate::{Definition, StateMachineVersion};

macro_rules! features {
    ($($version:literal => { $($name:ident: $label:literal,)* })*) => {
        /// A behaviour that the oldest supported programs lack.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Feature {
            $($(#[doc = $label] $name,)*)*
        }

        impl Feature {
            /// The first version that has the feature.
            pub const fn since(self) -> StateMachineVersion {
                match self {
                    $($(Self::$name)|* => StateMachineVersion($version),)*
                }
            }

            /// The feature's name in messages.
            pub const fn label(self) -> &'static str {
                match self {
                    $($(Self::$name => $label,)*)*
                }
            }
        }
    };
}

features! {
    9 => {
        StartTime: "recording when a VM started",
        RollbackCleared: "clearing a rollback when the flake is reverted",
        FailoverPause: "pausing failover",
        LeaseExtension: "the longer lease of a daemon that restarts",
        HostVersions: "recording the version of each host",
        AutoOnPartition: "`placement.onPartition = \"auto\"`",
        ReplaceOnPartition: "`placement.onPartition = \"replace\"`",
        ForgetOnLostHost: "abandoning a volume that is in use on a lost host",
        PromptRollback: "a rollback after the first failure of a guest",
        RetryOnDeploy: "retrying a VM with a host failure when it is deployed again",
        RevocationOnRemoval: "revoking the unused join tokens when a server is removed",
        HostFailureRollback: "a rollback after two host failures",
        AgentKeys: "the guest agent (`agent.enable`), the identity disk (`identity.enable`) or `health.restartAfterMs`",
        ClusterNetwork: "the cluster network",
        NetworkKeys: "`network` or `ports` (a guest with explicit `interfaces` has neither)",
        Secrets: "storing secrets in the cluster",
        SecretKeys: "`secrets` or `hostKey`",
        Macvtap: "a macvtap interface",
        FlakeName: "the flake output `blixard.name`",
        AccessControl: "access control with users, API tokens and auditing",
        SecretEvents: "recording events for secrets",
        TaskRuns: "`blixard task`",
        Schedule: "`schedule`",
        Rollouts: "the history and rollback of deployments",
    }
    10 => {
        DeferredScaleDown: "deleting surplus replicas after their deployment has succeeded",
        WithdrawalOnRestart: "withdrawing a replica before its restart",
        RollbackProtection: "rejecting a deployment that would overwrite a newer rollback",
        SpareCopies: "standby hosts for tasks and unplaced VMs",
        NamedJoinToken: "a token for one node",
        NetworkReport: "a report of a node's network",
        KeyRotation: "rotating a key",
        EventHistory: "keeping important events for longer",
        Operations: "operations, snapshots and backups of volumes",
        Isolation: "`isolated`",
        Ingress: "the ingress",
        Egress: "`network.egress`",
        CheckHost: "`host` in a health check",
        Surge: "`update.strategy`",
        InPlaceUpdates: "updating a VM without a restart",
        SecretRollouts: "staging and rolling back secrets",
        Scaling: "`blixard vm scale`",
        TaskTimeout: "`timeoutMs`",
        TaskArguments: "`arguments`",
        Gitops: "GitOps",
        Notifications: "sending notifications",
        FailedBuilds: "recording failed builds",
        Moves: "moving a VM with its volumes",
        Rbd: "a volume of the kind `rbd`",
        MoveKeys: "`placement.move` or `liveMigration`",
    }
    11 => {
        DataIdentity: "identities of data, pinned backups, `volume choose` and `vm move --leave-directories`",
        Handovers: "`renamedFrom`, and pruning at the end of a deployment",
        Problems: "reporting crash loops and failed retention, and notifications of every problem",
        MoveMethods: "live moves between different CPUs, and moves of guests without QMP",
        Upkeep: "checks of repositories, `uploadKibPerSecond`, `volume copy`, and reading the files in a copy",
        Places: "a share that holds state (`state`, or a relative `source`), or an `image` at an absolute path",
        Lans: "`network.lans`, `network.ipv6`, or `interfaces` beside `network`",
        Switch: "`update.strategy = \"switch\"`",
        GitopsInputs: "`credentialForInputs`, a hidden `directory`, or a user in an HTTPS `url`",
    }
    12 => {
        Changes: "a change",
        SettingsHistory: "the rollback of routes, backups, update rules and names",
        GradualSecrets: "a rolling change of secrets for VMs that serve an unproven generation",
        RestoreChecks: "checking a restore before its commit, and cancelling one that cannot finish",
        PausedCopies: "copying the volumes of a running cloud-hypervisor or Firecracker guest",
        GeneratedSecrets: "generating secrets",
        CheckOptions: "`headers` and `status` in a health check",
        BootHistory: "recording which generations have booted",
        ComparedClosures: "comparing the closures of both hosts before a live move",
        FutureTimes: "ignoring the times that a wrong clock has stored",
        HostClaims: "equal interface names, vsock CIDs and routed MAC addresses on different hosts",
    }
    13 => {
        NoReplicatedCache: "dropping the replicated evaluation cache",
        LongerStopTimeout: "the default `stopTimeoutMs` of 2 minutes",
        EmptySync: "`gitops sync --start-empty`",
        RollbackOnLargerVolumes: "a rollback after a volume has grown or was added",
        AutoRollbackData: "the default of `update.rollbackData`, and fetching a generation before its snapshot",
        AutoBackup: "backups without the key `backup`",
        GrowingVolumes: "growing the automatic volume as it fills",
        MeasuredShares: "counting shares by their measured size",
        UnkeptFiles: "recording that a guest has files that are only in memory",
        ShortTasks: "recording the volumes of a task that ends before it is seen to run",
        RotationOnRemoval: "rotating the keys that a removed server has",
        PlainHttp: "`ingress.plainHttp`, and closing a domain that lacks its certificate",
        PrivateEgress: "`network.egress` without the cluster network, and its default of `internet`",
        CheckedRollback: "the rollback of a flake other than the one that was deployed last",
        FlakeHistory: "keeping the recent deployments of each flake",
        SecretOrigin: "recording where in the history a secret was generated",
        LocalBackups: "recording that only one host has a backup",
        ShortQuarantine: "ending the wait after a recovery once every node has rejoined or is off",
        NamedShortage: "the node's name in the rejection of a VM that does not fit",
        TypedSpecs: "specs without labels and slashes for their typed fields, and commands as JSON",
        TypedFailures: "recording the cause of a failure apart from its text",
        RunWhileStopped: "`task run` for a stopped task without a schedule",
    }
}

/// Whether a spec has the keys of a feature.
type UsedBy = fn(&Definition) -> bool;

/// The keys of a spec that older programs cannot decode, newest first.
const SPEC_KEYS: [(Feature, UsedBy); 17] = [
    (Feature::PrivateEgress, |spec| !spec.egress().is_all() && !spec.uses_cluster_network()),
    (Feature::Switch, Definition::switches),
    (Feature::Places, |spec| {
        spec.volumes_of(VolumeKind::Local).any(|(_, volume)| !volume.backing.is_managed_image())
    }),
    (Feature::Lans, |spec| {
        spec.has_ipv6()
            || spec.lans().next().is_some()
            || spec.host_interfaces().next().is_some()
                && spec.network_mode().is_some_and(|mode| mode != NetworkMode::None)
    }),
    (Feature::Rbd, |spec| spec.volumes_of(VolumeKind::Rbd).next().is_some()),
    (Feature::MoveKeys, |spec| spec.live_migration || spec.placement.move_policy != MovePolicy::Auto),
    (Feature::TaskArguments, |spec| spec.arguments.is_some()),
    (Feature::TaskTimeout, |spec| spec.timeout_ms.is_some()),
    (Feature::Egress, |spec| !spec.egress().is_all()),
    (Feature::CheckHost, |spec| spec.health.targets().any(CheckTarget::has_host)),
    (Feature::Isolation, |spec| spec.isolated),
    (Feature::Schedule, |spec| spec.schedule.is_some()),
    (Feature::Macvtap, Definition::has_macvtap),
    (Feature::SecretKeys, Definition::has_secret_keys),
    (Feature::NetworkKeys, Definition::has_network_keys),
    (Feature::AgentKeys, Definition::has_agent_keys),
    (Feature::ReplaceOnPartition, |spec| spec.placement.on_partition == OnPartition::Replace),
];

impl Feature {
    /// The features that every server must support before this spec is deployed, newest first.
    pub fn of_spec(spec: &Definition) -> impl Iterator<Item = Self> {
        SPEC_KEYS.into_iter().filter(|(_, is_used)| is_used(spec)).map(|(feature, _)| feature)
    }

    /// The version that a host's daemon must support to read this spec. Hosts get `onPartition` only as `stop` or `keep`,
    /// and no keys for moves.
    pub fn host_version(spec: &Definition) -> StateMachineVersion {
        let newest =
            Self::of_spec(spec).find(|feature| !matches!(feature, Self::ReplaceOnPartition | Self::MoveKeys));
        newest.map_or(StateMachineVersion::UNNUMBERED, Self::since)
    }
}

impl StateMachineVersion {
    pub fn has(self, feature: Feature) -> bool {
        self >= feature.since()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_keys_are_listed_newest_first() {
        assert!(SPEC_KEYS.is_sorted_by_key(|(feature, _)| std::cmp::Reverse(feature.since())));
    }
}
