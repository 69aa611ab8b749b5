//! `TaskService`: starts, cancels, lists and waits for the runs of tasks.

use std::cell::OnceCell;

use blixard_api::hint::with_hint;
use blixard_api::v1::task_service_server::TaskService;
use blixard_api::v1::{
    self, CancelTaskRequest, ListTasksRequest, ListTasksResponse, RunTaskRequest, TaskInfo, WaitTaskRequest,
};
use blixard_convert::{task_run_view, vm_id};
use blixard_core::access::state::TenantRole;
use blixard_core::model::command::{Command, Outcome, TaskCommand};
use blixard_core::model::rejection::TaskRejection;
use blixard_core::model::{ClusterState, TaskRun, TaskState, Vm};
use blixard_core::schedule::cron::DueTimes;
use blixard_core::scheduler::{self, SchedulePlan};
use blixard_core::time::UnixMillis;
use blixard_model::VmId;
use blixard_model::definition::arguments_problem;
use tonic::{Request, Response, Status};

use crate::service::Reply;
use crate::{Caller, Server, status};

#[derive(Clone)]
pub struct TaskApi {
    pub(crate) server: Server,
}

#[tonic::async_trait]
impl TaskService for TaskApi {
    async fn run(&self, request: Request<RunTaskRequest>) -> Reply<v1::TaskRun> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        // Checked here too, so that large arguments never reach the log.
        if let Some(problem) = arguments_problem(&request.arguments).map(str::to_owned) {
            return Err(status::refused(TaskRejection::InvalidArguments { vm, problem }));
        }
        let command = TaskCommand::Run { vm: vm.clone(), arguments: request.arguments };
        let outcome = self.propose(&request.request_id, &caller, command).await?;
        let is_own = |run: &&TaskRun| outcome == Outcome::Changed { revision: run.revision };
        self.respond(&vm, &caller, |task| task.runs.iter().find(is_own))
    }

    async fn wait(&self, request: Request<WaitTaskRequest>) -> Reply<v1::TaskRun> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        self.server.linearize().await?;
        let latest = |state: &ClusterState| Some(state.vms.get(&vm)?.task.runs.last()?.number);
        let number = if request.run == 0 { self.server.state.read(latest).unwrap_or(0) } else { request.run };
        let has_ended = |state: &ClusterState| {
            state.vms.get(&vm).and_then(|vm| vm.task.run(number)).is_none_or(|run| run.end.is_some())
        };
        self.server.wait(request.wait_ms, has_ended).await?;
        self.respond(&vm, &caller, |task| task.run(number))
    }

    async fn cancel(&self, request: Request<CancelTaskRequest>) -> Reply<v1::TaskRun> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        let outcome =
            self.propose(&request.request_id, &caller, TaskCommand::Cancel { vm: vm.clone() }).await?;
        let is_earlier =
            |run: &&TaskRun| matches!(outcome, Outcome::Changed { revision } if run.revision <= revision);
        self.respond(&vm, &caller, |task| task.runs.iter().rfind(is_earlier))
    }

    async fn list(&self, request: Request<ListTasksRequest>) -> Reply<ListTasksResponse> {
        let (ListTasksRequest { tenant, stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        let is_listed = |id: &VmId| {
            caller.has_role_in(id.tenant()) && (tenant.is_empty() || id.tenant().as_str() == tenant)
        };
        let tasks = self.server.state.read(|state| {
            let views = Views::new(state, &caller, self.server.clock.wall());
            let tasks = state.vms.iter().filter(|(id, vm)| is_listed(id) && state.is_task(vm));
            tasks.map(|(id, vm)| views.task(id, vm)).collect()
        });
        Ok(Response::new(ListTasksResponse { tasks }))
    }
}

impl TaskApi {
    async fn propose(
        &self,
        request: &[u8],
        caller: &Caller,
        command: TaskCommand,
    ) -> Result<Outcome, Status> {
        let server = &self.server;
        let request = server.request_id(request)?;
        server.linearize().await?;
        server.ask_for(request, caller.principal(), Command::Task(command)).await
    }

    /// Responds with the run that `select` finds.
    fn respond(
        &self,
        id: &VmId,
        caller: &Caller,
        select: impl FnOnce(&TaskState) -> Option<&TaskRun>,
    ) -> Reply<v1::TaskRun> {
        self.server.state.read(|state| {
            let vm = state.vms.get(id).ok_or_else(|| status::unknown_vm(id))?;
            if let Some(run) = select(&vm.task) {
                return Ok(Response::new(Views::new(state, caller, self.server.clock.wall()).run(id, run)));
            }
            if !state.is_task(vm) {
                return Err(status::refused(TaskRejection::NotATask { vm: id.clone() }));
            }
            let problem = if vm.task.runs.is_empty() { "has no recorded run" } else { "has no such run" };
            let hint = format!("run `blixard task list {id}` to see its recent runs");
            Err(with_hint(Status::not_found(format!("task {id} {problem}")), &hint))
        })
    }
}

/// Describes tasks and runs to one caller.
struct Views<'a> {
    state: &'a ClusterState,
    caller: &'a Caller,
    now: UnixMillis,
    /// Computed only if a run is pending.
    plan: OnceCell<SchedulePlan>,
}

impl<'a> Views<'a> {
    fn new(state: &'a ClusterState, caller: &'a Caller, now: UnixMillis) -> Self {
        Self { state, caller, now, plan: OnceCell::new() }
    }

    fn run(&self, id: &VmId, run: &TaskRun) -> v1::TaskRun {
        let is_pending =
            run.end.is_none() && self.state.vms.get(id).is_some_and(|vm| vm.run.host().is_none());
        let plan = is_pending.then(|| self.plan.get_or_init(|| scheduler::plan(self.state, self.now)));
        let mut view = task_run_view(self.state, id, run, plan.and_then(|plan| plan.waiting.get(id)));
        if !view.reason.is_empty() {
            view.reason = self.caller.redact(self.state, &view.reason);
        }
        view
    }

    fn task(&self, id: &VmId, vm: &Vm) -> TaskInfo {
        let schedule = self.state.target_spec(vm).and_then(|spec| spec.schedule.as_ref());
        let active = self.state.active_schedule(vm);
        let next_due = active.and_then(|(schedule, until)| DueTimes::parse(schedule).ok()?.after(until));
        TaskInfo {
            vm: id.to_string(),
            cron: schedule.map_or_default(|schedule| schedule.cron.clone()),
            time_zone: schedule.map_or_default(|schedule| schedule.time_zone.clone()),
            next_due_ms: next_due.map(|due| due.0),
            skipped: vm.task.skipped,
            needs_start: !self.state.accepts_runs(vm),
            runs: vm.task.runs.iter().map(|run| self.run(id, run)).collect(),
        }
    }
}
