//! The key `update`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::input::rule_broken;
use super::{Claim, Definition, SpecError, VmKind, VolumeKind, is_default, units};
use crate::settings::Promote;

/// How a newly deployed generation of the VM replaces the old one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Update {
    /// Roll back to the last healthy generation if the new one does not become healthy in time. This applies only to
    /// services, and only if the update has removed no volume, and changed no more than its size.
    pub rollback: bool,
    /// Whether a generation that never becomes healthy is rolled back together with its data. By default that applies to
    /// a single service with local volumes, in each update that restarts it. With `true`, every update restarts the
    /// guest, and its snapshot is kept.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = null))]
    pub rollback_data: Option<bool>,
    /// Whether a deployment has applied the default of `rollbackData`. Plans show it, but no flake can set it.
    #[serde(skip_deserializing, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub auto_rollback_data: bool,
    /// How many replicas may be unavailable at once. Updates, drains and rebalancing share this limit.
    #[serde(skip_serializing_if = "is_one")]
    #[schemars(range(min = 1, max = 1000), extend("default" = 1))]
    pub max_parallel: u32,
    /// How many replicas are updated first. If one of them fails, the others keep their generation.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(range(max = 1000), extend("default" = 0))]
    pub canary: u32,
    /// When the other replicas follow the canaries: `auto` once the canaries have stayed healthy, `manual` after
    /// `blixard deployment promote`.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = "auto"))]
    pub promote: Promote,
    /// How long an updated VM must stay healthy before the deployment continues, in milliseconds. The default is 10
    /// seconds with `replicas`, and otherwise 0.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "units::optional_milliseconds")]
    #[schemars(with = "Option<units::RestartAfter>", extend("default" = null))]
    pub min_healthy_ms: Option<u64>,
    /// Names of VMs of the same tenant that are deployed first. This VM waits until each of them is healthy or, for a
    /// task, has succeeded.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = []))]
    pub after: Vec<String>,
    /// How a running VM is replaced in an update, a drain or a rebalance. With `surge`, a second instance boots first,
    /// and the VM stops once that is healthy and has its traffic. Both then run for a while, so it is refused for VMs
    /// with persistent volumes, devices or their own taps. With `switch`, the running guest activates each generation
    /// that needs no reboot.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = "restart"))]
    pub strategy: UpdateStrategy,
}

impl Default for Update {
    fn default() -> Self {
        Self {
            rollback: true,
            rollback_data: None,
            auto_rollback_data: false,
            max_parallel: 1,
            canary: 0,
            promote: Promote::Auto,
            min_healthy_ms: None,
            after: Vec::new(),
            strategy: UpdateStrategy::Restart,
        }
    }
}

impl Definition {
    pub fn switches(&self) -> bool {
        self.update.strategy == UpdateStrategy::Switch
    }

    /// Checks that a VM that [switches](Self::switches) is able to.
    pub(super) fn check_switch(&self) -> Result<(), SpecError> {
        let rule = match self.kind {
            _ if !self.switches() => return Ok(()),
            VmKind::Task => "a task is not updated while it runs",
            VmKind::Service if self.agent.is_none() => "this needs the guest agent",
            VmKind::Service => return Ok(()),
        };
        rule_broken("update.strategy".to_owned(), &"switch", rule)
    }

    /// Why two instances of the VM cannot run at once, if they cannot.
    pub fn surge_obstacle(&self) -> Option<&'static str> {
        let has_tap = self.claims().iter().any(|claim| matches!(claim, Claim::Interface(_)));
        let is_kept = |kind| kind != VolumeKind::Ephemeral;
        let obstacles = [
            (self.kind == VmKind::Task, "a task is not replaced while it runs"),
            (
                self.storage().any(|volume| is_kept(volume.kind)),
                "two instances cannot share a persistent volume",
            ),
            (!self.devices.is_empty(), "two instances cannot share a PCI device"),
            (has_tap, "two instances cannot share the taps in `interfaces`"),
            (self.is_on_lan(), "two instances cannot share a MAC address on the LAN"),
            (self.vsock_cid.is_some(), "two instances cannot share a `vsockCid`"),
        ];
        obstacles.into_iter().find(|(applies, _)| *applies).map(|(_, obstacle)| obstacle)
    }

    /// Whether the default of `update.rollbackData` applies to the VM.
    pub fn rolls_data_back_by_default(&self) -> bool {
        self.update.rollback_data.is_none()
            && self.kind == VmKind::Service
            && self.replicas.is_none()
            && self.update.rollback
            && self.has_volume(VolumeKind::Local)
            && !self.has_volume(VolumeKind::Rbd)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_one(number: &u32) -> bool {
    *number == 1
}

/// How a running VM is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateStrategy {
    /// The VM stops, and then starts again.
    #[default]
    Restart,
    /// A second instance boots first, and takes over the traffic when it is healthy.
    Surge,
    /// The running guest activates the new generation, unless that needs a reboot.
    Switch,
}
