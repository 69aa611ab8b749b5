//! Which features the cluster has, and which one each command needs.

use super::command::{
    AutomationCommand, Command, FenceCommand, GitopsControl, MembershipCommand, RolloutCommand, VolumeCommand,
};
use super::{ClusterState, VmReport};
use crate::time::UnixMillis;
pub use blixard_model::Feature;

impl ClusterState {
    /// Whether every server supports the feature. Once this is true, it stays true.
    pub fn has(&self, feature: Feature) -> bool {
        self.machine_version.has(feature)
    }

    /// The time against which the rules of `apply` call a stored time [future](UnixMillis::is_future). Before
    /// [`Feature::FutureTimes`], none is.
    pub fn present(&self, now: UnixMillis) -> UnixMillis {
        if self.has(Feature::FutureTimes) { now } else { UnixMillis(u64::MAX) }
    }
}

impl Command {
    /// The feature that every server must support before this command is proposed. An older server would stop at it, or
    /// ignore one of its fields.
    ///
    /// Every release reads the commands without a feature. They keep guests running in a cluster that is too old for
    /// [`Feature::Changes`], and finish its upgrade.
    pub const fn feature(&self) -> Option<Feature> {
        match self {
            Self::Fence(
                FenceCommand::PauseFailover { .. }
                | FenceCommand::ResumeFailover { .. }
                | FenceCommand::ConfirmPause { .. },
            ) => Some(Feature::FailoverPause),
            Self::Fence(FenceCommand::ExtendLease { .. } | FenceCommand::EndExtension { .. }) => {
                Some(Feature::LeaseExtension)
            }
            Self::Automation(AutomationCommand::Control {
                control: GitopsControl::Sync { start_empty: true, .. },
                ..
            }) => Some(Feature::EmptySync),
            Self::Rollout(RolloutCommand::Undo { .. }) => Some(Feature::CheckedRollback),
            Self::Fence(FenceCommand::Drain { .. })
            | Self::Report { report: VmReport::Diagnosed { .. }, .. } => Some(Feature::Changes),
            Self::InitCluster { .. }
            | Self::RegisterNode { .. }
            | Self::SetNodeKey { .. }
            | Self::AnnounceVersion { .. }
            | Self::CheckDigest { .. }
            | Self::OpenSession { .. }
            | Self::Report { .. }
            | Self::Place { .. }
            | Self::Fence(_)
            | Self::Volume(VolumeCommand::Forget { .. })
            | Self::Membership(
                MembershipCommand::SetAddress { .. }
                | MembershipCommand::CertifyNode { .. }
                | MembershipCommand::RemoveNode { .. }
                | MembershipCommand::ForgetNode { .. },
            ) => None,
            _ => Some(Feature::Changes),
        }
    }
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
    use blixard_model::NodeId;
    use blixard_model::definition::{Network, OnPartition};

    use super::*;
    use crate::cluster::state::version::StateMachineVersion;
    use crate::fixture::{restart, spec, vm};

    #[test]
    fn host_needs_the_newest_key_of_a_spec_except_on_partition() {
        let mut spec = spec(100);
        spec.placement.on_partition = OnPartition::Replace;
        assert_eq!(Feature::host_version(&spec), StateMachineVersion::UNNUMBERED);
        spec.network = Some(Network::default());
        assert_eq!(Feature::host_version(&spec), StateMachineVersion::V9);
        let features: Vec<_> = Feature::of_spec(&spec).collect();
        assert_eq!(features, [Feature::NetworkKeys, Feature::ReplaceOnPartition]);
    }

    #[test]
    fn dead_server_with_a_volume_can_be_removed_during_an_upgrade() {
        let node = NodeId(2);
        for command in [
            Command::Fence(FenceCommand::DeclareLost { node }),
            Command::Volume(VolumeCommand::Forget { vm: vm("db"), volume: None }),
            Command::Membership(MembershipCommand::RemoveNode { node }),
            Command::Membership(MembershipCommand::ForgetNode { node }),
        ] {
            assert_eq!(command.feature(), None, "{command:?}");
        }
        assert_eq!(restart("db").feature(), Some(Feature::Changes));
    }
}
