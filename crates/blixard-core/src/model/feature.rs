//! Which features the cluster has, and which one each command needs.

pub use blixard_model::Feature;

use super::command::{
    AccessCommand, AdmitNode, AutomationCommand, Command, NetworkCommand, RolloutCommand, SecretCommand,
    TaskCommand, ValueCommand,
};

use super::{ClusterState, VmReport};
use crate::model::command::{FenceCommand, MembershipCommand};
use crate::time::UnixMillis;

impl ClusterState {
    /// Whether every server supports the feature. Once this is true, it stays true.
    #[must_use]
    pub fn has(&self, feature: Feature) -> bool {
        self.machine_version.has(feature)
    }

    /// The time against which the rules of `apply` call a stored time [future](UnixMillis::is_future). Before
    /// [`Feature::FutureTimes`], none is.
    #[must_use]
    pub fn present(&self, now: UnixMillis) -> UnixMillis {
        if self.has(Feature::FutureTimes) { now } else { UnixMillis(u64::MAX) }
    }
}

impl Command {
    /// The feature that every server must support before this command is proposed. An older server would stop at it, or
    /// ignore one of its fields.
    #[must_use]
    pub fn feature(&self) -> Option<Feature> {
        Some(match self {
            Self::Deploy(deploy) | Self::Rehearse(deploy) if !deploy.rollout.check_options.is_empty() => {
                Feature::CheckOptions
            }
            Self::Report { report: VmReport::Diagnosed { diagnosis, .. }, .. }
                if diagnosis.redirected_check.is_some() =>
            {
                Feature::CheckOptions
            }
            Self::Deploy(deploy) | Self::Rehearse(deploy) if !deploy.rollout.guarded_paths.is_empty() => {
                Feature::GuardedPaths
            }
            Self::CacheEvaluation(cached) if cached.vms.iter().any(|vm| !vm.guarded_paths.is_empty()) => {
                Feature::GuardedPaths
            }
            Self::Report { report: VmReport::Diagnosed { .. }, .. } => Feature::Diagnoses,
            Self::Data(super::command::DataCommand::EndClusterRetention(_)) => Feature::Problems,
            Self::Data(command) if command.needs_upkeep() => Feature::Upkeep,
            Self::Data(command) if command.needs_identities() => Feature::DataIdentity,
            Self::CacheEvaluation(cached) if cached.vms.iter().any(|vm| !vm.data.is_default()) => {
                Feature::DataIdentity
            }
            Self::Deploy(deploy) | Self::Rehearse(deploy) if !deploy.rollout.data.is_empty() => {
                Feature::Handovers
            }
            Self::Rollout(RolloutCommand::MakeRoom { .. }) => Feature::Handovers,
            Self::KillVm { .. } => Feature::ForcedStop,
            Self::Membership(MembershipCommand::RevokeToken { .. }) => Feature::JoinTokenRevocation,
            Self::Membership(
                MembershipCommand::BeginRotation { .. } | MembershipCommand::ReportRotation { .. },
            ) => Feature::CaRotation,
            Self::Membership(
                MembershipCommand::CreateToken { name: Some(_), .. }
                | MembershipCommand::AdmitNode(AdmitNode { rejoins: Some(_), .. }),
            ) => Feature::NamedJoinToken,
            Self::Fence(
                FenceCommand::PauseFailover { .. }
                | FenceCommand::ResumeFailover { .. }
                | FenceCommand::ConfirmPause { .. },
            ) => Feature::FailoverPause,
            Self::Fence(FenceCommand::ExtendLease { .. } | FenceCommand::EndExtension { .. }) => {
                Feature::LeaseExtension
            }
            Self::Network(NetworkCommand::Report { report, .. }) if !report.ipv6.is_empty() => Feature::Lans,
            Self::Network(NetworkCommand::Report { .. }) => Feature::NetworkReport,
            Self::Network(_) => Feature::ClusterNetwork,
            Self::Secret(
                SecretCommand::AdoptKey { .. } | SecretCommand::Set { .. } | SecretCommand::Delete { .. },
            ) => Feature::Secrets,
            Self::Secret(SecretCommand::Change(ValueCommand::Create { .. })) => Feature::GeneratedSecrets,
            Self::Secret(SecretCommand::Change(_)) => Feature::SecretRollouts,
            Self::Secret(_) => Feature::KeyRotation,
            Self::Rollout(RolloutCommand::Scale { .. }) => Feature::Scaling,
            Self::Deploy(deploy)
                if deploy.rollout.settings.values().any(|settings| !settings.strategy.is_default()) =>
            {
                Feature::Surge
            }
            Self::CacheEvaluation(cached)
                if cached.vms.iter().any(|vm| !vm.rollout.strategy.is_default()) =>
            {
                Feature::Surge
            }
            Self::Fence(FenceCommand::Drain { moves_volumes: true, .. }) => Feature::Moves,
            Self::Data(_) | Self::Rehearse(_) => Feature::Operations,
            Self::Ingress(command) => command.feature(),
            Self::Automation(command) => command.feature(),
            Self::Deploy(deploy) if deploy.rollout.gitops.is_some() => Feature::Gitops,
            Self::StaleEvaluation { .. } => Feature::StaleEvaluations,
            Self::CacheEvaluation(cached) if cached.vms.iter().any(|vm| !vm.rollout.routes.is_empty()) => {
                Feature::Ingress
            }
            Self::Deploy(deploy) if !deploy.rollout.routes.is_empty() => Feature::Ingress,
            Self::CacheEvaluation(cached)
                if cached.vms.iter().any(|vm| !vm.rollout.protection.is_default()) =>
            {
                Feature::Operations
            }
            Self::Deploy(deploy) if !deploy.rollout.protection.is_empty() => Feature::Operations,
            Self::Access(AccessCommand::ApplyPolicy { policy }) => policy_feature(policy),
            Self::Access(AccessCommand::RenewToken { .. }) => Feature::TokenRenewal,
            Self::Access(AccessCommand::RecordTokenUse { .. }) => Feature::TokenUse,
            Self::Access(_) => Feature::AccessControl,
            Self::Task(TaskCommand::TimeOut { .. }) => Feature::TaskTimeout,
            Self::Task(TaskCommand::Run { arguments, .. }) if !arguments.is_empty() => Feature::TaskArguments,
            Self::Task(_) => Feature::TaskRuns,
            Self::Rollout(_) => Feature::Rollouts,
            _ => return None,
        })
    }
}

fn policy_feature(policy: &super::access::Policy) -> Feature {
    let newest_first = [
        (policy.tenants.values().any(|tenant| !tenant.allow.image_directories.is_empty()), Feature::Places),
        (policy.tenants.values().any(|tenant| !tenant.allow.lans.is_empty()), Feature::Lans),
        (policy.gitops.values().any(super::gitops::GitopsPolicy::has_newer_keys), Feature::GitopsInputs),
        (
            policy.backups().all().any(|(.., repository)| repository.location() != *repository),
            Feature::Upkeep,
        ),
        (!policy.gitops.is_empty(), Feature::Gitops),
        (!policy.notifications.is_empty(), Feature::Notifications),
        (policy.has_ingress_keys(), Feature::Ingress),
        (!policy.backups().is_empty(), Feature::Operations),
        (!policy.nodes.is_empty(), Feature::NodePolicy),
        (policy.has_renewal_keys(), Feature::TokenRenewal),
    ];
    newest_first
        .into_iter()
        .find(|(is_used, _)| *is_used)
        .map_or(Feature::AccessControl, |(_, feature)| feature)
}

impl AutomationCommand {
    pub(crate) const fn feature(&self) -> Feature {
        match self {
            Self::Control { .. } | Self::Report { .. } => Feature::Gitops,
            Self::Delivered { .. } | Self::DeliveryStatus { .. } => Feature::Notifications,
            Self::BuildFailed(_) => Feature::FailedBuilds,
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_types::spec::{Network, OnPartition};

    use super::*;
    use crate::fixture::{policy, restart, spec};
    use crate::model::version::StateMachineVersion;

    #[test]
    fn host_needs_the_newest_key_of_a_spec_except_on_partition() {
        let mut spec = spec(100);
        spec.placement.on_partition = OnPartition::Replace;
        assert_eq!(Feature::host_version(&spec), StateMachineVersion::UNNUMBERED);
        spec.network = Some(Network::default());
        assert_eq!(Feature::host_version(&spec), StateMachineVersion::V5);
        let features: Vec<_> = Feature::of_spec(&spec).collect();
        assert_eq!(features, [Feature::NetworkKeys, Feature::ReplaceOnPartition]);
    }

    #[test]
    fn new_field_of_an_old_command_needs_its_own_feature() {
        assert_eq!(restart("web").feature(), None);
        assert_eq!(policy("{}").feature(), Some(Feature::AccessControl));
        assert_eq!(policy(r#"{"nodes": {"n1": {}}}"#).feature(), Some(Feature::NodePolicy));
    }
}
