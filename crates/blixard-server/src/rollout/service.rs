//! `DeploymentService`: the records of deployments, the control of rollouts, and rollbacks. It needs no builder.

mod preview;
mod records;

use std::sync::Arc;

use blixard_api::hint::with_hint;
use blixard_api::v1::deploy_event::{Event, Message};
use blixard_api::v1::deployment_service_server::DeploymentService;
use blixard_api::v1::{
    ControlDeploymentRequest, DeployEvent, DeploymentNotes, DeploymentRecord, GetDeploymentRequest,
    ListDeploymentsRequest, ListDeploymentsResponse, RollbackPreview, RollbackRequest, RollbackVmRequest,
    ScaleRequest,
};
use blixard_convert::vm_id;
use blixard_core::access::state::TenantRole;
use blixard_core::deploy::rollback::{self, Undone};
use blixard_core::deploy::{remainder, waves};
use blixard_core::model::command::{Command, Control, DeployedVm, Note, Outcome, RolloutCommand, VmChange};
use blixard_core::model::{ClusterState, Deployment, DeploymentKind, Failure, StepPhase};
use blixard_core::rollout::frozen;
use blixard_model::settings::REPLICAS_MAX;
use blixard_model::{DeploymentId, GenerationNumber, RequestId, VmId};
use futures_util::StreamExt as _;
use tonic::{Code, Request, Response, Status};

use self::records::{audit_object, denied, find, in_progress, newest, require_deployer};
use crate::deploy;
use crate::service::{Reply, ResponseStream, answers};
use crate::{Caller, ConsoleAccess, Server};

pub(crate) use self::records::{view, visible};

/// Number of progress events buffered for a slow caller.
const EVENTS_QUEUED: usize = 1024;

const SCALING_UNDONE: &str = "warning: GitOps undoes this at the next commit that changes a VM; set `replicas` in the flake to keep it";

#[derive(Clone)]
pub struct DeploymentApi {
    pub(crate) server: Server,
    pub(crate) hosts: Arc<dyn ConsoleAccess>,
}

fn notes(state: &ClusterState, caller: &Caller, number: u64) -> Option<DeploymentNotes> {
    let record = state.rollouts.deployments.get(&number)?;
    let kept =
        record.kept.iter().map(|vm| (vm, format!("{vm}: kept, because the deployment did not succeed")));
    let remainder = remainder::notes(state, number, record);
    // The notes of a VM that has gone back describe what did not happen.
    let is_undone = |note: &Note| {
        let step = record.steps.get(&note.vm).or_else(|| record.steps.get(&note.vm.replica(0).ok()?));
        step.is_some_and(|step| step.reverts || step.phase == StepPhase::Skipped)
    };
    let line = |note: &Note| {
        if is_undone(note) { format!("undone: {}: {}", note.vm, note.text) } else { note.to_string() }
    };
    let planned = record.notes.iter().map(|note| (&note.vm, line(note)));
    let notes = planned.chain(kept).chain(remainder.iter().map(|note| (&note.vm, note.to_string())));
    let visible = notes.filter(|(vm, _)| caller.has_role_in(vm.tenant()));
    Some(DeploymentNotes { lines: visible.map(|(_, line)| caller.redact(state, &line)).collect() })
}

#[tonic::async_trait]
impl DeploymentService for DeploymentApi {
    async fn list(&self, request: Request<ListDeploymentsRequest>) -> Reply<ListDeploymentsResponse> {
        let (ListDeploymentsRequest { tenant, stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        let is_listed = |vm: &VmId| {
            caller.has_role_in(vm.tenant()) && (tenant.is_empty() || vm.tenant().as_str() == tenant)
        };
        let deployments = self.server.state.read(|state| {
            let waiting = frozen::waiting(state, self.server.clock.wall());
            let listed = visible(state, &caller).filter(|(_, record)| record.vms().any(is_listed));
            let views = listed.map(|(number, record)| view(state, &caller, number, record, &waiting));
            views.map(|view| DeploymentRecord { steps: Vec::new(), removed: Vec::new(), ..view }).collect()
        });
        Ok(Response::new(ListDeploymentsResponse { deployments }))
    }

    async fn get(&self, request: Request<GetDeploymentRequest>) -> Reply<DeploymentRecord> {
        let (GetDeploymentRequest { number, stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        let number =
            if number == 0 { self.server.state.read(|state| newest(state, &caller))? } else { number };
        let mut response = self.respond(number, &caller)?;
        response.get_mut().notes = self.server.state.read(|state| notes(state, &caller, number));
        Ok(response)
    }

    async fn promote(&self, request: Request<ControlDeploymentRequest>) -> Reply<DeploymentRecord> {
        self.control(request, Control::Promote, "deployment promote").await
    }

    async fn pause(&self, request: Request<ControlDeploymentRequest>) -> Reply<DeploymentRecord> {
        self.control(request, Control::Pause, "deployment pause").await
    }

    async fn resume(&self, request: Request<ControlDeploymentRequest>) -> Reply<DeploymentRecord> {
        self.control(request, Control::Resume, "deployment resume").await
    }

    async fn abort(&self, request: Request<ControlDeploymentRequest>) -> Reply<DeploymentRecord> {
        self.control(request, Control::Abort, "deployment abort").await
    }

    type RollbackStream = ResponseStream<DeployEvent>;

    async fn rollback(&self, request: Request<RollbackRequest>) -> Reply<Self::RollbackStream> {
        let (asked, caller) = self.server.called(request)?;
        let request = self.begin(&asked.request_id).await?;
        let to = asked.to;
        if let Some(number) = to {
            caller.describe("rollback", &format!("to deployment {number}"));
        }
        let command = Command::Rollout(preview::command(&self.server, &caller, &asked).await?);
        let outcome = match self.server.ask_for(request, caller.principal(), command).await {
            // The preview's refusal also names what a rollback cannot restore.
            Err(refused) if refused.code() == Code::FailedPrecondition => {
                let explained = preview::run(&self.server, &caller, &asked).await.err();
                return Err(explained.filter(|status| status.code() == refused.code()).unwrap_or(refused));
            }
            outcome => outcome?,
        };
        // Without `to`, only `apply` knows which VMs the rollback changes.
        if let (None, Outcome::Deployed { vms, .. }) = (to, &outcome) {
            caller.audit_object(audit_object(&caller, vms.iter().map(|deployed| &deployed.vm)));
        }
        self.announce(request, caller, outcome)
    }

    async fn preview_rollback(&self, request: Request<RollbackRequest>) -> Reply<RollbackPreview> {
        let (asked, caller) = self.server.called(request)?;
        self.begin(&[]).await?;
        preview::run(&self.server, &caller, &asked).await.map(Response::new)
    }

    type FollowStream = ResponseStream<DeployEvent>;

    async fn follow(&self, request: Request<GetDeploymentRequest>) -> Reply<Self::FollowStream> {
        let (GetDeploymentRequest { number, stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        let vms = self.server.state.read(|state| {
            require_deployer(state, &caller, number)?;
            let deployed = find(state, number)?.steps.iter().map(|(vm, step)| DeployedVm {
                vm: vm.clone(),
                generation: step.after,
                change: if step.is_update() { VmChange::Changed } else { VmChange::Added },
            });
            Ok::<_, Status>(deployed.collect())
        })?;
        Ok(self.stream(caller, Vec::new(), vms))
    }

    type RollbackVmStream = ResponseStream<DeployEvent>;

    async fn rollback_vm(&self, request: Request<RollbackVmRequest>) -> Reply<Self::RollbackVmStream> {
        let (RollbackVmRequest { request_id, vm, generation }, caller) = self.server.called(request)?;
        let vm = vm_id(&vm)?;
        if let Some(generation) = generation {
            caller.describe("vm rollback", &format!("to generation {generation}"));
        }
        caller.require_on(&vm, TenantRole::Deployer)?;
        let request = self.begin(&request_id).await?;
        let command = RolloutCommand::RollbackVm { vm, generation: generation.map(GenerationNumber) };
        preview::check_vm_rollback(&self.server, &caller, command.clone()).await?;
        let outcome = self.server.ask_for(request, caller.principal(), Command::Rollout(command)).await?;
        self.announce(request, caller, outcome)
    }

    type ScaleStream = ResponseStream<DeployEvent>;

    async fn scale(&self, request: Request<ScaleRequest>) -> Reply<Self::ScaleStream> {
        let (ScaleRequest { request_id, group, replicas }, caller) = self.server.called(request)?;
        let group = vm_id(&group)?;
        caller.describe("vm scale", &format!("to {replicas}"));
        caller.require_on(&group, TenantRole::Deployer)?;
        let request = self.begin(&request_id).await?;
        let wanted = (0..replicas.min(REPLICAS_MAX)).filter_map(|index| group.replica(index).ok());
        self.server.wait_for_surplus_replicas(&wanted.collect()).await;
        let command = Command::Rollout(RolloutCommand::Scale { group, replicas });
        let outcome = self.server.ask_for(request, caller.principal(), command).await?;
        self.announce(request, caller, outcome)
    }
}

impl DeploymentApi {
    /// Parses the request ID of a change, and waits until this server's state is current.
    async fn begin(&self, request_id: &[u8]) -> Result<RequestId, Status> {
        let request = self.server.request_id(request_id)?;
        self.server.linearize().await?;
        Ok(request)
    }

    async fn control(
        &self,
        request: Request<ControlDeploymentRequest>,
        control: Control,
        action: &'static str,
    ) -> Reply<DeploymentRecord> {
        let (ControlDeploymentRequest { request_id, number, only_first_abort }, caller) =
            self.server.called(request)?;
        let request = self.begin(&request_id).await?;
        let state_store = &self.server.state;
        let number =
            if number == 0 { state_store.read(|state| in_progress(state, &caller))? } else { number };
        caller.describe(action, &format!("deployment {number}"));
        state_store.read(|state| require_deployer(state, &caller, number))?;
        let is_aborted = |record: &Deployment| record.failure == Some(Failure::Aborted);
        if only_first_abort && state_store.read(|state| find(state, number).is_ok_and(is_aborted)) {
            let text = format!(
                "deployment {number} has been aborted meanwhile, and a second abort would end its revert"
            );
            return Err(with_hint(Status::failed_precondition(text), "nothing was changed"));
        }
        let command = Command::Rollout(RolloutCommand::Control { deployment: number, control });
        self.server.ask_for(request, caller.principal(), command).await?;
        let mut response = self.respond(number, &caller)?;
        if control == Control::Abort {
            response.get_mut().notes = self.server.state.read(|state| notes(state, &caller, number));
        }
        Ok(response)
    }

    fn respond(&self, number: u64, caller: &Caller) -> Reply<DeploymentRecord> {
        self.server.state.read(|state| {
            let record = find(state, number)?;
            if !record.vms().any(|vm| caller.has_role_in(vm.tenant())) {
                return Err(denied(&format!("deployment {number} has no VM of your tenants")));
            }
            let waiting = frozen::waiting(state, self.server.clock.wall());
            let mut view = view(state, caller, number, record, &waiting);
            let positions = waves::recorded_positions(state, record);
            for step in &mut view.steps {
                if let Some(position) = step.vm.parse::<VmId>().ok().and_then(|vm| positions.get(&vm)) {
                    (step.wave, step.canary) = (position.wave, position.canary);
                }
            }
            Ok(Response::new(view))
        })
    }

    /// Streams the progress of a committed rollback or scaling.
    fn announce(
        &self,
        request: RequestId,
        caller: Caller,
        outcome: Outcome,
    ) -> Reply<ResponseStream<DeployEvent>> {
        // A reused request ID returns the outcome of the earlier call, which may be another tenant's.
        let is_own = |deployed: &DeployedVm| caller.grants().has(deployed.vm.tenant(), TenantRole::Deployer);
        let (revision, vms) = match outcome {
            Outcome::Deployed { revision, vms } if vms.iter().all(is_own) => (revision, vms),
            _ => return Err(Status::already_exists("the request ID was already used by another call")),
        };
        caller.committed();
        let (number, notes) = self.server.state.read(|state| {
            let created = state.rollouts.deployments.iter().find(|(_, record)| record.revision == revision);
            let undone = created.and_then(|(_, record)| Undone::by(record));
            let left = undone.into_iter().flat_map(|undone| preview::not_restored(state, &caller, undone));
            let left = left.map(|change| format!("warning: not restored: {change}"));
            let removed = created.into_iter().flat_map(|(_, record)| &record.removed);
            let removed = removed.map(|vm| {
                let heir = state.rollouts.handovers.get(vm).and_then(|handover| handover.heir.as_ref());
                match heir.or(state.renamed_to(vm)) {
                    Some(heir) => format!("{vm}: renaming it back to {heir}"),
                    None => format!("{vm}: deleting; its files and volumes are kept"),
                }
            });
            let untouched = created
                .filter(|(_, record)| record.kind.is_rollback())
                .map(|(_, record)| rollback::untouched(state, record));
            let left = left.chain(untouched.into_iter().flatten().map(|change| format!("note: {change}")));
            let scaling = created.filter(|(_, record)| record.kind == DeploymentKind::Scale);
            let is_followed = scaling.is_some_and(|(_, record)| !state.repositories_of(record).is_empty());
            let undone = is_followed.then(|| SCALING_UNDONE.to_owned());
            (created.map_or(0, |(number, _)| *number), left.chain(removed).chain(undone).collect::<Vec<_>>())
        });
        let accepted = blixard_convert::accepted(DeploymentId(request.0), number, &vms);
        let notes =
            notes.into_iter().map(|text| DeployEvent { event: Some(Event::Message(Message { text })) });
        Ok(self.stream(caller, std::iter::once(accepted).chain(notes).collect(), vms))
    }

    /// Sends the `first` events, and then the progress of the VMs.
    fn stream(
        &self,
        caller: Caller,
        first: Vec<DeployEvent>,
        vms: Vec<DeployedVm>,
    ) -> Response<ResponseStream<DeployEvent>> {
        let server = self.server.clone();
        let hosts = Arc::clone(&self.hosts);
        let grants = caller.grants().clone();
        let events = answers(EVENTS_QUEUED, move |events| async move {
            for event in first {
                // Ignore a failed send: a caller that disconnects also drops this future.
                let _ = events.send(event).await;
            }
            deploy::service::follow(&server, &*hosts, &grants, &vms, &events).await
        });
        let server = self.server.clone();
        let redacted =
            events.map(move |event| event.map(|event| deploy::service::redact(&server, &caller, event)));
        Response::new(Box::pin(redacted))
    }
}
