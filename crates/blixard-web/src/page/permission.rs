//! Offers the actions and links whose methods the server has listed as permitted. It checks each call regardless.

use std::fmt::Display;

use blixard_api::hint::with_hint;
use blixard_api::v1::DeploymentRecord;
use blixard_model::VmId;
use maud::{Markup, html};
use tonic::Status;

use super::Visit;
use crate::action::Action;

pub(super) fn not_allowed(command: &str) -> Status {
    let refusal = Status::permission_denied(format!("your roles do not allow `{command}`"));
    with_hint(refusal, "`blixard whoami` lists your roles; an admin can change them")
}

impl Visit {
    /// A link to the confirmation of an action, or nothing if the user's roles forbid it or there is no quorum. See [`Action::parse`].
    pub(super) fn action(&self, label: &str, verb: &str, subject: impl Display) -> Markup {
        let path = format!("{verb}/{subject}");
        let is_allowed = Action::parse(&path).is_some_and(|action| self.may_run(&action));
        html! {
            @if is_allowed {
                a.button.primary[verb == "promote"] href={ "actions/" (path) } data-action aria-haspopup="dialog" {
                    (label)
                }
            }
        }
    }

    /// Refuses the confirmation of an action that no page would link to, because its address can be typed or shared.
    pub(super) async fn check_allowed(&self, action: &Action) -> Result<(), Status> {
        if !self.health.stale.is_empty() {
            let hint = "the overview says how to end the outage";
            return Err(with_hint(Status::unavailable(&self.health.stale), hint));
        }
        if self.may_run(action) && self.may_control_subject(action).await? {
            return Ok(());
        }
        Err(not_allowed(&action.command()))
    }

    async fn may_control_subject(&self, action: &Action) -> Result<bool, Status> {
        match *action {
            Action::Promote(number)
            | Action::Pause(number)
            | Action::Resume(number)
            | Action::Abort(number)
            | Action::Undo(number)
            | Action::RollBackTo(number) => Ok(self.may_control(&self.api().read_deployment(number).await?)),
            Action::Sync(ref name) | Action::ResumeGitops(ref name) => {
                let listed = self.api().read_repositories().await?;
                let repository = listed.iter().find(|repository| repository.name == name.as_str());
                Ok(repository.map_or(self.user.admin, |repository| !repository.control_denied))
            }
            _ => Ok(true),
        }
    }

    /// `tenants` lacks those that the user cannot see.
    pub(super) fn may_control(&self, record: &DeploymentRecord) -> bool {
        !record.control_denied
            && record.tenants.iter().all(|tenant| self.may_call("DeploymentService/Rollback", Some(tenant)))
    }

    pub(super) fn may_read_logs(&self, vm: &str) -> bool {
        vm.parse::<VmId>().is_ok_and(|vm| self.may_call("VmService/Logs", Some(vm.tenant().as_str())))
    }

    pub(super) fn may_open_terminal(&self, vm: &str) -> bool {
        vm.parse::<VmId>().is_ok_and(|vm| self.may_call("GuestService/Session", Some(vm.tenant().as_str())))
    }

    pub(super) fn may_read_build_logs(&self) -> bool {
        self.may_call("BuildService/Log", None)
    }

    /// An action without a VM names no tenant, so its page also checks `control_denied`.
    pub(super) fn may_run(&self, action: &Action) -> bool {
        let (method, vm) = action.call();
        self.health.stale.is_empty() && self.may_call(method, vm.map(|vm| vm.tenant().as_str()))
    }

    /// If `tenant` is `None`, a permission in any tenant is enough.
    fn may_call(&self, method: &str, tenant: Option<&str>) -> bool {
        let permission = self
            .user
            .permissions
            .iter()
            .find(|permission| permission.method.strip_prefix("/blixard.v1.") == Some(method));
        self.user.admin
            || permission.is_some_and(|permission| {
                tenant.is_none_or(|tenant| permission.tenants.iter().any(|other| other == tenant))
            })
    }
}
