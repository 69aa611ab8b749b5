//! Decides which actions and links a user is offered. The server checks each call regardless.

use std::fmt::Display;

use blixard_api::hint::with_hint;
use blixard_api::v1::{DeploymentRecord, GetDeploymentRequest, ListGitopsRequest};
use blixard_types::VmId;
use maud::{Markup, html};
use tonic::Status;

use super::Visit;
use crate::action::Action;

/// The least role that a call needs.
#[derive(Clone, Copy)]
enum Role {
    Operator,
    Deployer,
}

impl Visit {
    /// A link to the confirmation of an action, or nothing if the user's roles forbid it. See [`Action::parse`].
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
        if self.may_run(action) && self.may_control_subject(action).await? {
            return Ok(());
        }
        let refusal = Status::permission_denied(format!("your roles do not allow `{}`", action.command()));
        Err(with_hint(refusal, "`blixard whoami` lists your roles; an admin can change them"))
    }

    async fn may_control_subject(&self, action: &Action) -> Result<bool, Status> {
        match *action {
            Action::Promote(number)
            | Action::Pause(number)
            | Action::Resume(number)
            | Action::Abort(number)
            | Action::RollBackTo(number) => {
                let record =
                    self.api().deployments().get(GetDeploymentRequest { number, stale: true }).await?;
                Ok(self.may_control(record.get_ref()))
            }
            Action::Sync(ref name) | Action::ResumeGitops(ref name) => {
                let listed = self.api().gitops().list(ListGitopsRequest { stale: true }).await?.into_inner();
                let repository =
                    listed.repositories.iter().find(|repository| repository.name == name.as_str());
                Ok(repository.map_or(self.user.admin, |repository| !repository.control_denied))
            }
            _ => Ok(true),
        }
    }

    /// `tenants` lacks those that the user cannot see.
    pub(super) fn may_control(&self, record: &DeploymentRecord) -> bool {
        !record.control_denied && record.tenants.iter().all(|tenant| self.has(tenant, Role::Deployer))
    }

    pub(super) fn may_read_logs(&self, vm: &str) -> bool {
        vm.parse::<VmId>().is_ok_and(|vm| self.has(vm.tenant().as_str(), Role::Operator))
    }

    pub(super) fn may_open_terminal(&self, vm: &str) -> bool {
        vm.parse::<VmId>().is_ok_and(|vm| self.has(vm.tenant().as_str(), Role::Deployer))
    }

    pub(super) fn may_read_build_logs(&self) -> bool {
        self.has_anywhere(Role::Operator)
    }

    /// Follows the server's permission table for the method that [`Action::run`] calls.
    fn may_run(&self, action: &Action) -> bool {
        match action {
            Action::Start(vm)
            | Action::Stop(vm)
            | Action::Restart(vm)
            | Action::Move(vm)
            | Action::RunTask(vm)
            | Action::CancelTask(vm)
            | Action::Snapshot(vm)
            | Action::BackUp(vm)
            | Action::Verify(vm, _) => self.has(vm.tenant().as_str(), Role::Operator),
            Action::RollBackVm(vm, _) | Action::RestoreSnapshot(vm, _) | Action::RestoreBackup(vm, _) => {
                self.has(vm.tenant().as_str(), Role::Deployer)
            }
            Action::Cordon(_) | Action::Uncordon(_) | Action::Drain(_) | Action::MoveVolumes(_) => {
                self.user.admin
            }
            // These name no tenant, so their pages also check `control_denied`.
            Action::Promote(_)
            | Action::Pause(_)
            | Action::Resume(_)
            | Action::Abort(_)
            | Action::RollBackTo(_)
            | Action::Sync(_)
            | Action::ResumeGitops(_) => self.has_anywhere(Role::Deployer),
        }
    }

    fn has(&self, tenant: &str, needed: Role) -> bool {
        match self.role_in(tenant) {
            Some("admin" | "deployer") => true,
            Some("operator") => matches!(needed, Role::Operator),
            _ => false,
        }
    }

    fn has_anywhere(&self, needed: Role) -> bool {
        self.user.admin || self.user.roles.keys().any(|tenant| self.has(tenant, needed))
    }
}
