//! Finds the records of deployments that a caller may see or control.

use std::collections::{BTreeMap, BTreeSet};

use blixard_api::hint::with_hint;
use blixard_api::v1::DeploymentRecord;
use blixard_convert::deployment_view;
use blixard_core::access::state::TenantRole;
use blixard_core::model::{ClusterState, Deployment};
use blixard_core::rollout::frozen::Wait;
use blixard_model::VmId;
use tonic::Status;

use crate::Caller;

const LIST_HINT: &str = "run `blixard deployment list` to see the recent deployments";

/// The records with a VM of the caller's tenants, newest first.
pub(crate) fn visible<'a>(
    state: &'a ClusterState,
    caller: &'a Caller,
) -> impl Iterator<Item = (u64, &'a Deployment)> {
    let records = state.rollouts.deployments.iter().rev().map(|(number, record)| (*number, record));
    records.filter(move |(_, record)| record.vms().any(|vm| caller.has_role_in(vm.tenant())))
}

/// The caller's newest deployment in progress, or else their newest one.
pub(super) fn newest(state: &ClusterState, caller: &Caller) -> Result<u64, Status> {
    let open = visible(state, caller).find(|(_, record)| record.is_open());
    let found = open.or_else(|| visible(state, caller).next());
    found.map(|(number, _)| number).ok_or_else(|| Status::not_found("no deployment has been recorded"))
}

/// The caller's only deployment in progress.
pub(super) fn in_progress(state: &ClusterState, caller: &Caller) -> Result<u64, Status> {
    let open: Vec<u64> =
        visible(state, caller).filter(|(_, record)| record.is_open()).map(|(number, _)| number).collect();
    match open[..] {
        [number] => Ok(number),
        [] => Err(with_hint(Status::failed_precondition("no deployment is in progress"), LIST_HINT)),
        _ => {
            let numbers: Vec<String> = open.iter().rev().map(u64::to_string).collect();
            let text = format!("several deployments are in progress: {}", numbers.join(", "));
            Err(with_hint(Status::failed_precondition(text), "add the deployment's number to the command"))
        }
    }
}

pub(super) fn find(state: &ClusterState, number: u64) -> Result<&Deployment, Status> {
    state.rollouts.deployments.get(&number).ok_or_else(|| {
        let is_dropped = (1..=state.rollouts.forgotten).contains(&number);
        let problem = if is_dropped { "is too old and no longer recorded" } else { "not found" };
        with_hint(Status::not_found(format!("deployment {number} {problem}")), LIST_HINT)
    })
}

fn may_control(caller: &Caller, record: &Deployment) -> bool {
    record.vms().all(|vm| caller.grants().has(vm.tenant(), TenantRole::Deployer))
}

/// Names the record's tenants in the audit entry, and fails unless the caller is a deployer in all of them.
pub(super) fn require_deployer(state: &ClusterState, caller: &Caller, number: u64) -> Result<(), Status> {
    let record = find(state, number)?;
    caller.audit_object(audit_object(caller, record.vms()));
    if may_control(caller, record) {
        return Ok(());
    }
    Err(denied(&format!("this needs the role deployer in every tenant of deployment {number}")))
}

/// Unlike [`Caller::require`], the error does not name a tenant, because the request did not.
pub(super) fn denied(text: &str) -> Status {
    with_hint(Status::permission_denied(text), "run `blixard whoami` to see your roles")
}

/// Callers can read their own audit entries, so other tenants are left out.
pub(super) fn audit_object<'a>(caller: &Caller, vms: impl Iterator<Item = &'a VmId>) -> String {
    let tenants: BTreeSet<_> = vms.map(VmId::tenant).filter(|tenant| caller.has_role_in(tenant)).collect();
    tenants.iter().map(|tenant| format!("{tenant}/*")).collect::<Vec<_>>().join(", ")
}

pub(crate) fn view(
    state: &ClusterState,
    caller: &Caller,
    number: u64,
    record: &Deployment,
    waiting: &BTreeMap<VmId, Wait>,
) -> DeploymentRecord {
    let mut view = deployment_view(state, number, record, waiting, |vm| caller.has_role_in(vm.tenant()));
    view.control_denied = !may_control(caller, record);
    for reason in view.steps.iter_mut().map(|step| &mut step.reason).chain([&mut view.reason]) {
        *reason = caller.redact(state, reason);
    }
    view
}

#[cfg(test)]
mod tests {
    use blixard_core::model::{DeploymentEnd, DeploymentKind, DeploymentResult};
    use blixard_core::time::UnixMillis;
    use blixard_model::Revision;
    use blixard_model::settings::OnFailure;
    use tonic::Code;

    use super::*;
    use crate::tests::grants;

    /// Deployments 2 and 3 are in progress, and 4 has ended. 1 is no longer recorded.
    fn state() -> ClusterState {
        let record = |vms: &[&str], is_open: bool| Deployment {
            notes: Vec::new(),
            is_resolved: false,
            guard_wait: None,
            has_later_records: false,
            kind: DeploymentKind::Deploy,
            source: "git+https://example.org/infra".parse().unwrap(),
            named: None,
            commit: None,
            by: None,
            started: UnixMillis(1),
            revision: Revision(1),
            on_failure: OnFailure::RevertVm,
            paused: false,
            promoted: BTreeSet::new(),
            failure: None,
            end: (!is_open)
                .then_some(DeploymentEnd { at: UnixMillis(2), result: DeploymentResult::Succeeded }),
            steps: BTreeMap::new(),
            kept: Vec::new(),
            removed: vms.iter().map(|vm| vm.parse().unwrap()).collect(),
        };
        let mut state = ClusterState::default();
        state.rollouts.forgotten = 1;
        state.rollouts.deployments = BTreeMap::from([
            (2, record(&["shop/web"], true)),
            (3, record(&["blog/web"], true)),
            (4, record(&["shop/db", "blog/db", "wiki/db"], false)),
        ]);
        state
    }

    fn deployer_of(tenant: &str) -> Caller {
        Caller::unaudited(None, grants(tenant, TenantRole::Deployer))
    }

    #[test]
    fn number_is_optional_with_one_visible_rollout() {
        assert_eq!(in_progress(&state(), &deployer_of("shop")).unwrap(), 2);
        let problem = |caller| in_progress(&state(), &caller).unwrap_err().message().to_owned();
        assert_eq!(problem(Caller::unrestricted()), "several deployments are in progress: 2, 3");
        assert_eq!(problem(deployer_of("wiki")), "no deployment is in progress");
    }

    #[test]
    fn show_prefers_deployment_in_progress() {
        let shown = |tenant| newest(&state(), &deployer_of(tenant)).ok();
        assert_eq!(["shop", "wiki", "mail"].map(shown), [Some(2), Some(4), None]);
    }

    #[test]
    fn change_needs_every_tenant_and_names_none() {
        require_deployer(&state(), &deployer_of("shop"), 2).unwrap();
        for number in [3, 4] {
            let refused = require_deployer(&state(), &deployer_of("shop"), number).unwrap_err();
            assert_eq!(refused.code(), Code::PermissionDenied);
            assert!(!refused.message().contains("blog"), "{refused}");
        }
        assert_eq!(audit_object(&deployer_of("shop"), find(&state(), 4).unwrap().vms()), "shop/*");
    }

    #[test]
    fn hidden_tenant_denies_control_in_the_view() {
        let state = state();
        for (number, is_denied) in [(2, false), (4, true)] {
            let record = find(&state, number).unwrap();
            let shown = view(&state, &deployer_of("shop"), number, record, &BTreeMap::new());
            assert_eq!(shown.control_denied, is_denied);
        }
    }

    #[test]
    fn dropped_record_differs_from_unknown_one() {
        let problem = |number| find(&state(), number).unwrap_err().message().to_owned();
        assert_eq!(problem(1), "deployment 1 is too old and no longer recorded");
        assert_eq!(problem(5), "deployment 5 not found");
    }
}
