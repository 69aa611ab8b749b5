//! The commit stage: signs the built VMs, proposes them as one command, and prunes.

use std::sync::Arc;

use blixard_core::deploy::plan_id::plan_id;
use blixard_core::deploy::state::signature::{BuilderSignature, statement};
use blixard_core::model::Vm;
use blixard_core::model::command::{Command, Deploy, DeployedVm, Outcome};
use blixard_model::{DeploymentId, Revision, VmId};

use super::prune::{self, Fate, Unlisted};
use super::{Built, DeployError, Resolved};

/// A deployment that is in the replicated state.
pub(crate) struct Committed {
    pub(crate) deployment: DeploymentId,
    /// The number of its record, or 0 if it has none.
    pub(crate) number: u64,
    pub(crate) vms: Vec<DeployedVm>,
    pub(crate) unlisted: Vec<Unlisted>,
}

impl Resolved {
    /// Fails unless deploying these VMs now has the plan ID `expected`. A generation that is added after this check is
    /// newer than the deployment's base revision, so `apply` protects it.
    pub(super) async fn check_plan(
        &self,
        Built { flake, vms, .. }: &Built,
        expected: &str,
    ) -> Result<(), DeployError> {
        self.server.consensus.linearize().await?;
        let current = self.server.state.read(|state| {
            plan_id(state, vms, &prune::removed(&self.preview_unlisted(state, flake)), &flake.rollout)
        });
        if current == expected { Ok(()) } else { Err(DeployError::StalePlan(expected.to_owned())) }
    }

    /// `base_revision` is the revision at which the deployment began.
    pub(super) async fn commit(
        &self,
        built: Built,
        base_revision: Revision,
    ) -> Result<Committed, DeployError> {
        let Self { server, builder, order, .. } = self;
        let Built { flake, vms, roots, guard, .. } = built;
        let deployment = DeploymentId(order.request.0);
        let signature = builder.signer.sign(&statement(deployment, &vms));
        let proposed: Vec<VmId> = vms.iter().map(|definition| definition.vm.clone()).collect();
        let command = Command::Deploy(Deploy {
            deployment,
            source: flake.location.clone(),
            named: flake.named.clone(),
            take_over: order.take_over,
            vms,
            builder: Some(BuilderSignature { node: server.node, signature }),
            base_revision: Some(base_revision),
            rollout: flake.rollout.clone(),
        });
        let (revision, vms) = match server.proposer().by(order.by).propose(order.request, command).await {
            Ok(outcome) => own_outcome(outcome, &proposed)?,
            Err(failure) => {
                if failure.may_be_applied() {
                    guard.linger(Arc::clone(&server.consensus));
                }
                return Err(failure.into());
            }
        };
        self.observer.accepted();
        roots.settle(server, builder, deployment, &vms).await?;
        let record = server.state.read(|state| {
            let (&number, record) =
                state.rollouts.deployments.iter().rev().find(|(_, record)| record.revision == revision)?;
            let surplus = |vm: &VmId| {
                let is_deferred = state.is_outgoing(vm) || state.vms.get(vm).is_some_and(Vm::is_retiring);
                Unlisted { vm: vm.clone(), fate: Fate::Surplus { is_deferred } }
            };
            let removed = record.removed.iter().filter(|vm| !prune::is_renamed(state, &flake, vm));
            Some((number, removed.map(surplus).collect::<Vec<_>>()))
        });
        let (number, mut unlisted) = record.unwrap_or_default();
        let listed = prune::removed(&unlisted);
        unlisted.extend(self.unlisted(&flake).into_iter().filter(|entry| !listed.contains(&entry.vm)));
        Ok(Committed { deployment, number, vms, unlisted })
    }
}

/// A reused request ID returns the outcome of the earlier call. If that call deployed other VMs, the caller's roles were
/// not checked for their tenants, so they must not be followed or used to prune.
fn own_outcome(outcome: Outcome, proposed: &[VmId]) -> Result<(Revision, Vec<DeployedVm>), DeployError> {
    match outcome {
        Outcome::Deployed { revision, vms } if vms.iter().map(|deployed| &deployed.vm).eq(proposed) => {
            Ok((revision, vms))
        }
        _ => Err(DeployError::RequestReused),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use blixard_core::model::command::VmChange;
    use blixard_model::GenerationNumber;

    use super::*;

    #[test]
    fn outcome_of_another_deployment_is_rejected() {
        let [web, other]: [VmId; 2] = ["shop/web", "blog/web"].map(|name| name.parse().unwrap());
        let vms =
            vec![DeployedVm { vm: web.clone(), generation: GenerationNumber(1), change: VmChange::Added }];
        let outcome = Outcome::Deployed { revision: Revision(1), vms: vms.clone() };
        assert_eq!(own_outcome(outcome.clone(), &[web]).unwrap().1, vms);
        assert_matches!(own_outcome(outcome, &[other]), Err(DeployError::RequestReused));
    }
}
