//! Checks a deployment against the policy before its VMs are built. `apply` checks it again.
//!
//! The tenants of a deployment are known only after evaluation, so the middleware cannot check them.

use std::collections::BTreeSet;

use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::ClusterState;
use blixard_core::model::access::TenantRole;
use blixard_proto::v1::DeployEvent;
use blixard_proto::v1::deploy_event::Event;
use blixard_types::VmId;
use tonic::Status;

use super::DeployOrder;
use super::eval_cache::Recalled;
use super::prune::{self, Listed};
use crate::gate::Caller;
use crate::{Server, status};

/// Maximum number of VMs that an audit entry names. A larger deployment is recorded by its tenants.
const AUDITED_VMS_MAX: usize = 16;

/// Names the VMs that the deployment defines or prunes in its audit entry.
pub(super) fn audit(server: &Server, order: &DeployOrder, found: &Recalled) {
    let vms = found.vms.iter().map(|one| one.vm.clone()).collect();
    let listed = Listed { vms, configurations: found.configurations.clone() };
    let pruned = prune::preview_unlisted(server, order, &listed).into_iter().filter(|one| one.removed);
    let pruned = pruned.filter_map(|one| one.vm.parse::<VmId>().ok());
    // The role is not checked yet, and callers can read their own audit entries.
    let pruned = pruned.filter(|vm| order.caller.sees(vm.tenant()));
    order.caller.acts_on(audit_object(&listed.vms.into_iter().chain(pruned).collect()));
}

fn audit_object(vms: &BTreeSet<VmId>) -> String {
    let name = |vm: &VmId| {
        if vms.len() <= AUDITED_VMS_MAX { vm.to_string() } else { format!("{}/*", vm.tenant()) }
    };
    let mut names: Vec<String> = vms.iter().map(name).collect();
    names.dedup();
    names.join(", ")
}

pub(super) fn check_roles(caller: &Caller, vms: &[ValidatedVm]) -> Result<(), Status> {
    require_deployer(caller, vms.iter().map(|one| &one.vm))
}

/// The error names every VM that the caller may not deploy.
fn require_deployer<'a>(caller: &Caller, vms: impl Iterator<Item = &'a VmId>) -> Result<(), Status> {
    let refused: Vec<&VmId> =
        vms.filter(|vm| !caller.grants().has(vm.tenant(), TenantRole::Deployer)).collect();
    let Some(first) = refused.first() else { return Ok(()) };
    caller.require(first.tenant(), TenantRole::Deployer).map_err(|denied| {
        let names = status::listed(refused.iter()).join(", ");
        let text = format!("{}; the refused VMs are: {names}", denied.message());
        Status::with_metadata(denied.code(), text, denied.metadata().clone())
    })
}

/// Checks the caller's role in each tenant, and then each tenant's `allow` and quota.
pub(super) async fn check(server: &Server, order: &DeployOrder, found: &Recalled) -> Result<(), Status> {
    check_roles(&order.caller, &found.vms)?;
    let defined = found.vms.iter().map(|one| (&one.vm, &one.spec)).collect();
    let check = |state: &ClusterState| state.check_limits_after_scaling(&defined, &order.rollout.settings);
    if server.state_store.read(check).is_ok() {
        return Ok(());
    }
    // The quota may just have been raised, or a VM deleted, through another server.
    server.linearize().await?;
    server.state_store.read(check).map_err(|rejection| status::access(&rejection))
}

/// Removes the names of other tenants' VMs from the scheduler's reasons in a progress event.
pub(crate) fn redact(server: &Server, caller: &Caller, mut event: DeployEvent) -> DeployEvent {
    let details = match &mut event.event {
        Some(Event::Stage(stage)) => vec![&mut stage.detail],
        Some(Event::Planned(planned)) => planned.vms.iter_mut().map(|vm| &mut vm.detail).collect(),
        _ => Vec::new(),
    };
    for detail in details.into_iter().filter(|detail| !detail.is_empty()) {
        *detail = server.state_store.read(|state| caller.redact(state, detail));
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_deployment_is_audited_by_tenant() {
        let vms = |count: usize| {
            let names = (0..count).map(|at| format!("shop/web{at}")).chain(["blog/db".to_owned()]);
            names.map(|name| name.parse().unwrap()).collect()
        };
        assert_eq!(audit_object(&vms(2)), "blog/db, shop/web0, shop/web1");
        assert_eq!(audit_object(&vms(AUDITED_VMS_MAX)), "blog/*, shop/*");
    }

    #[test]
    fn refusal_names_every_vm_in_a_wrong_tenant() {
        let roles = [("shop".parse().unwrap(), TenantRole::Deployer)].into();
        let caller =
            Caller::unaudited(None, blixard_core::model::access::Grants { roles, ..Default::default() });
        let vms = ["shop/web", "api", "blog/db"].map(|name| name.parse::<VmId>().unwrap());
        let denied = require_deployer(&caller, vms.iter()).unwrap_err();
        assert!(denied.message().ends_with("the refused VMs are: default/api, blog/db"), "{denied}");
        assert!(blixard_proto::hint::hint_of(&denied).unwrap().contains("blixard.vm.tenant"));
    }
}
