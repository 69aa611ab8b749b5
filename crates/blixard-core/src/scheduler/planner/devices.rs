//! Checks in the scheduler that each PCI device and claim of a host goes to only one VM, including VMs that were just
//! placed.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::Claim;
use blixard_model::{NodeId, VmId};

use super::{Known, Planner};
use crate::model::{ClusterState, NoDevice, Vm};
use crate::scheduler::filter;
use crate::scheduler::requirements::VmRequirements;

/// The VMs that have each claim that concerns only a host. Most claims have one.
#[derive(Debug, Default)]
pub(super) struct ClaimIndex(BTreeMap<Claim, BTreeSet<VmId>>);

impl ClaimIndex {
    pub(super) fn add(&mut self, id: &VmId, claims: &BTreeSet<Claim>) {
        for claim in claims {
            self.0.entry(claim.clone()).or_default().insert(id.clone());
        }
    }

    pub(super) fn remove(&mut self, id: &VmId, claims: &BTreeSet<Claim>) {
        for claim in claims {
            let Some(holders) = self.0.get_mut(claim) else { continue };
            holders.remove(id);
            if holders.is_empty() {
                self.0.remove(claim);
            }
        }
    }
}

/// An unplaced VM that needs devices or claims on a host.
#[derive(Clone, Copy)]
pub(super) struct Applicant<'a> {
    pub(super) requirements: &'a VmRequirements,
    pub(super) last_host: Option<NodeId>,
}

/// Checks that no VM on the host holds a required device or claim. Few VMs need devices, so those have no index.
pub(super) fn are_free(
    state: &ClusterState,
    vms: &BTreeMap<VmId, Known>,
    claims: &ClaimIndex,
    node: NodeId,
    Applicant { requirements, last_host }: Applicant<'_>,
) -> Result<(), NoDevice> {
    // A VM keeps its claims between two attempts, so that its rollback finds them free.
    let returns = |vm: &Vm| vm.wanted() && vm.last_host == Some(node) && last_host != Some(node);
    let host = state.nodes.get(&node);
    let fits =
        |known: &Known| host.is_some_and(|host| filter::meets(host, &known.requirements.requirement).is_ok());
    let is_holder = |id: &&VmId| {
        vms.get(*id).is_some_and(|known| match known.host {
            Some(host) => host == node,
            None => state.vms.get(*id).is_some_and(returns) && fits(known),
        })
    };
    for claim in &requirements.claims {
        if let Some(holder) = claims.0.get(claim).into_iter().flatten().find(is_holder) {
            return Err(NoDevice::claimed(claim, holder));
        }
    }
    let wanted = &requirements.requirement.host.devices;
    if wanted.is_empty() {
        return Ok(());
    }
    let taken = vms.iter().filter(|(_, known)| known.host == Some(node)).find_map(|(id, known)| {
        let device = known.devices.intersection(wanted).next()?;
        Some(NoDevice::Taken { device: device.clone(), vm: id.clone() })
    });
    taken.map_or(Ok(()), Err)
}

impl Planner {
    /// Checks that the PCI devices and claims that an unplaced VM needs are free on a host.
    pub(in crate::scheduler) fn has_devices(
        &self,
        state: &ClusterState,
        node: NodeId,
        requirements: &VmRequirements,
        last_host: Option<NodeId>,
    ) -> Result<(), NoDevice> {
        are_free(state, &self.vms, &self.claim_index, node, Applicant { requirements, last_host })
    }
}
