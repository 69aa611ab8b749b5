//! Flakes that identify themselves with the output `blixard.name`, and the rule that decides which flake owns a VM.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use blixard_model::{NodeId, TenantName, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Deployment, Principal, SourceId, Vm};

/// The value of the flake output `blixard.name`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct FlakeName(String);

/// The text is not a valid flake name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a string of 1 to {max} lower-case letters, digits, `.`, `_` or `-`", max = FlakeName::MAX_BYTES)]
pub struct FlakeNameError;

impl FlakeName {
    pub const MAX_BYTES: usize = 64;

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for FlakeName {
    type Err = FlakeNameError;

    fn from_str(text: &str) -> Result<Self, FlakeNameError> {
        let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-');
        let valid = (1..=Self::MAX_BYTES).contains(&text.len()) && text.bytes().all(allowed);
        if valid { Ok(Self(text.to_owned())) } else { Err(FlakeNameError) }
    }
}

impl fmt::Display for FlakeName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for FlakeName {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A flake that has a name, as it was deployed. Stored from state machine version 6.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NamedFlake {
    pub name: FlakeName,
    /// Absent if the flake is not in a repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<FlakeCommit>,
}

/// The commit of a deployed flake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FlakeCommit {
    /// The commit's hash, followed by `-dirty` if the tree had uncommitted changes.
    pub rev: String,
    /// The commit time, in seconds since the Unix epoch.
    pub time: u64,
    /// The number of commits up to this one. Unknown for a shallow clone or a dirty tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

/// Everything that identifies the flake of a deployment.
#[derive(Debug, Clone, Copy)]
pub struct FlakeIdentity<'a> {
    pub source: &'a SourceId,
    pub named: Option<&'a NamedFlake>,
}

impl<'a> From<&'a SourceId> for FlakeIdentity<'a> {
    fn from(source: &'a SourceId) -> Self {
        Self { source, named: None }
    }
}

impl FlakeIdentity<'_> {
    /// Whether both are the same flake. If both have a name, only the names count. Otherwise the locations count, so a
    /// flake that gains or loses its name keeps its VMs. See also [`ClusterState::other_machine`].
    pub fn matches(self, other: FlakeIdentity<'_>) -> bool {
        match self.named.zip(other.named) {
            Some((ours, theirs)) => ours.name == theirs.name,
            None => self.source == other.source,
        }
    }

    /// The flake's location with its name, for messages.
    pub fn label(self) -> SourceId {
        let named =
            self.named.and_then(|named| format!("\"{}\" at {}", named.name, self.source).parse().ok());
        named.unwrap_or_else(|| self.source.clone())
    }
}

impl Vm {
    /// The flake that last deployed the VM.
    pub fn flake(&self) -> FlakeIdentity<'_> {
        FlakeIdentity { source: &self.source, named: self.named.as_ref() }
    }
}

/// The tenants in which a flake can own VMs that its deployment does not contain.
///
/// A caller chooses a flake's name and location freely, so they prove nothing across tenants. With a policy, they count
/// only in the tenants that the deployment has VMs in, for which the caller's role is checked.
#[derive(Debug)]
pub struct FlakeScope<'a>(Option<BTreeSet<&'a TenantName>>);

impl FlakeScope<'_> {
    pub fn contains(&self, vm: &VmId) -> bool {
        self.0.as_ref().is_none_or(|tenants| tenants.contains(vm.tenant()))
    }
}

impl ClusterState {
    pub fn flake_scope<'a>(&self, vms: impl IntoIterator<Item = &'a VmId>) -> FlakeScope<'a> {
        FlakeScope(self.access.policy.is_some().then(|| vms.into_iter().map(VmId::tenant).collect()))
    }

    /// Returns the node that deployed a VM from a flake at this local path and the node that deploys now, if they
    /// differ and the flakes' names do not decide. A node that has left the cluster is ignored, because it may be the
    /// same machine after rejoining.
    pub fn other_machine(
        &self,
        vm: &Vm,
        flake: FlakeIdentity<'_>,
        by: Option<Principal>,
    ) -> Option<(NodeId, NodeId)> {
        let (_, newest) = vm.generations.last_key_value()?;
        let theirs = newest.by?.node()?;
        let ours = by?.node()?;
        let by_location = vm.named.is_none() || flake.named.is_none();
        let differ = by_location && vm.source == *flake.source && flake.source.is_local() && theirs != ours;
        (differ && self.nodes.contains_key(&theirs)).then_some((theirs, ours))
    }

    /// Whether the VM belongs to the flake that `by` deploys.
    pub fn belongs_to(&self, vm: &Vm, flake: FlakeIdentity<'_>, by: Option<Principal>) -> bool {
        flake.matches(vm.flake()) && self.other_machine(vm, flake, by).is_none()
    }

    /// With a policy, two tenants may use the same name for different flakes.
    pub(crate) fn is_same_flake(&self, first: &Deployment, other: &Deployment) -> bool {
        let shares_tenant = || {
            let scope = self.flake_scope(first.vms());
            other.vms().any(|vm| scope.contains(vm))
        };
        first.flake().matches(other.flake()) && (first.source == other.source || shares_tenant())
    }

    /// The number of the newest record of this record's flake.
    pub fn newest_deployment_like(&self, record: &Deployment) -> Option<u64> {
        let mut records = self.rollouts.deployments.iter().rev();
        records.find(|(_, other)| self.is_same_flake(record, other)).map(|(number, _)| *number)
    }
}

#[cfg(test)]
mod tests;
