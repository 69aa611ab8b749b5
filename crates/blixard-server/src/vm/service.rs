//! `VmService`: list, start, stop, restart, delete, consoles.

mod follow;
mod guest;
mod history;
mod kept_files;
#[cfg(test)]
mod test_hosts;

use std::sync::Arc;

use blixard_api::hint::with_hint;
use blixard_api::v1::node_verdict::Verdict;
use blixard_api::v1::vm_service_server::VmService;
use blixard_api::v1::{
    DeleteVmRequest, DeleteVmResponse, ExplainVmRequest, ExplainVmResponse, GetVmRequest, ListVmsRequest,
    ListVmsResponse, LogLine, LogsRequest, RestartVmRequest, SetDesiredRequest, Vm,
};
use blixard_convert::{explanation_view, vm_id, vm_view};
use blixard_core::access::state::TenantRole;
use blixard_core::deploy::{generated_secrets, references};
use blixard_core::model::command::Command;
use blixard_core::model::{
    ClusterState, Desired, EventKind, Files, HealthStatus, Phase, Restart, Run, Unplaced, Vm as VmState,
};
use blixard_core::scheduler;
use blixard_core::scheduler::explain::explain;
use blixard_model::{NodeId, Revision, TenantName, VmId};
use futures_util::StreamExt as _;
use tonic::{Request, Response, Status};

use crate::audit::desired_action;
use crate::data::service::obstacles;
use crate::hosts::ConsoleAccess;
use crate::service::{Reply, ResponseStream, answers, parse_optional};
use crate::{Caller, Server, status};

/// Number of lines buffered for a caller that follows a console. A full buffer applies backpressure to the host.
const LINES_QUEUED: usize = 64;

#[derive(Clone)]
pub struct VmApi {
    pub(crate) server: Server,
    pub(crate) hosts: Arc<dyn ConsoleAccess>,
}

impl VmApi {
    /// Streams a VM's console from `host`.
    async fn console_on(
        &self,
        host: NodeId,
        vm: VmId,
        request: LogsRequest,
    ) -> Result<ResponseStream<LogLine>, Status> {
        let (name, instance) =
            self.server.state.read(|state| (state.name_of(host), state.instance_name(&vm)));
        let node = name.clone();
        let request = LogsRequest { vm: instance.to_string(), ..request };
        let failed = move |status: Status| no_console(&vm, &name, status);
        let mut console = self.hosts.of(host).await.map_err(&failed)?;
        let lines = console.lines(request).await.map_err(&failed)?.into_inner();
        Ok(Box::pin(
            lines.map(move |line| line.map(|line| LogLine { node: node.clone(), ..line }).map_err(&failed)),
        ))
    }

    async fn view(&self, id: &VmId, caller: &Caller) -> Result<Vm, Status> {
        let now = self.server.clock.wall();
        let view = self.server.state.read(|state| {
            let vm = state.vms.get(id).ok_or_else(|| status::unknown_vm(id))?;
            let waiting = scheduler::waiting_on(state, id, now);
            let view = vm_view(state, id, vm, waiting.as_ref(), Some(now));
            let reason = caller.redact_with_excerpt(state, id.tenant(), &view.reason);
            Ok::<_, Status>(Vm { reason, ..redacted(state, caller, id, view) })
        })?;
        let reason = self.server.with_console(self.hosts.as_ref(), id.tenant(), view.reason).await;
        Ok(Vm { reason, ..view })
    }
}

/// The reason why a VM waits may name the VM that holds its port, device or host.
fn redacted(state: &ClusterState, caller: &Caller, id: &VmId, vm: Vm) -> Vm {
    let redact = |reason| caller.redact_reason(state, id.tenant(), reason);
    Vm { reason: redact(&vm.reason), kill_reason: redact(&vm.kill_reason), ..vm }
}

fn redacted_explanation(
    state: &ClusterState,
    caller: &Caller,
    mut view: ExplainVmResponse,
) -> ExplainVmResponse {
    view.waiting_on = caller.redact(state, &view.waiting_on);
    for node in &mut view.verdicts {
        if let Some(Verdict::Refusal(reason)) = &mut node.verdict {
            *reason = caller.redact(state, reason);
        }
    }
    view
}

/// Converts a failure to read a VM's console. Passes on the host's own errors, and adds context to transport errors.
fn no_console(vm: &VmId, host: &str, status: Status) -> Status {
    if status::is_remote(&status) {
        return status;
    }
    let reason = status::first_line(&status);
    let text = format!("cannot read the console of {vm}: host {host} is unreachable: {reason}");
    let mut lost =
        with_hint(Status::unavailable(text), &format!("run `blixard vm show {vm}` to see the VM's status"));
    // Setting a source error marks this status as a transport error, which makes the code that follows a console wait
    // for the VM's next host.
    lost.set_source(Arc::new(status));
    lost
}

/// Whether a VM has reached the desired state, or will not reach it by waiting.
fn settled(vm: &VmState, desired: Desired) -> bool {
    match (&vm.run, desired) {
        (Run::Unplaced { why }, Desired::Running) => {
            matches!(why, Unplaced::Failed { .. } | Unplaced::Succeeded { .. }) && vm.kill_reason().is_none()
        }
        (Run::Placed { phase: Phase::Running { health, .. }, .. }, Desired::Running) => {
            *health != HealthStatus::Pending
        }
        (run, Desired::Stopped) => run.host().is_none(),
        (Run::Placed { .. }, Desired::Running) => false,
    }
}

/// The reason why the VM's guest was killed at some point after the state revision `revision`. Empty if it was not
/// killed.
fn kill_since(state: &ClusterState, vm: &VmId, revision: Revision) -> String {
    let recent = state.events.iter().rev().take_while(|event| event.revision > revision);
    let mut ends = recent.filter(|event| matches!(&event.kind, EventKind::Failed { vm: of, .. } if of == vm));
    ends.find_map(|event| event.kind.kill_reason()).unwrap_or_default().to_owned()
}

/// The name of the node that keeps a deleted VM's files. Empty if they are discarded or the VM never ran.
fn kept_on(state: &ClusterState, vm: &VmId, files: Files) -> String {
    if files != Files::Keep {
        return String::new();
    }
    let host = state.vms.get(vm).and_then(|vm| state.nodes.get(&vm.last_host?));
    host.map_or_default(|host| host.name.to_string())
}

#[tonic::async_trait]
impl VmService for VmApi {
    async fn list(&self, request: Request<ListVmsRequest>) -> Reply<ListVmsResponse> {
        let (ListVmsRequest { tenant, stale }, caller) = self.server.called(request)?;
        let tenant = parse_optional::<TenantName>(&tenant)?;
        self.server.linearize_unless(stale).await?;
        let now = self.server.clock.wall();
        let response = self.server.state.read(|state| {
            let waiting = scheduler::plan(state, now).waiting;
            let wanted =
                state.vms.iter().filter(|(id, _)| tenant.as_ref().is_none_or(|wanted| wanted == id.tenant()));
            let visible = wanted.filter(|(id, _)| caller.has_role_in(id.tenant()));
            let view =
                |(id, vm)| redacted(state, &caller, id, vm_view(state, id, vm, waiting.get(id), Some(now)));
            let revision = state.applied.revision().0;
            let incarnation = state.incarnation().0;
            ListVmsResponse { vms: visible.map(view).collect(), revision, incarnation }
        });
        Ok(Response::new(response))
    }

    async fn get(&self, request: Request<GetVmRequest>) -> Reply<Vm> {
        let (GetVmRequest { vm, stale }, caller) = self.server.called(request)?;
        let vm = vm_id(&vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        self.server.linearize_unless(stale).await?;
        let view = self.view(&vm, &caller).await?;
        Ok(Response::new(self.server.state.read(|state| Vm {
            deletion_warnings: references::to_workload(state, &vm).into_iter().collect(),
            data_secrets:
                generated_secrets::needed_by_data(state, &vm).iter().map(ToString::to_string).collect(),
            snapshot_obstacle: obstacles::of_snapshot(state, &vm).unwrap_or_default(),
            backup_obstacle: obstacles::of_backup(state, &vm).unwrap_or_default(),
            ..view
        })))
    }

    async fn explain(&self, request: Request<ExplainVmRequest>) -> Reply<ExplainVmResponse> {
        let (ExplainVmRequest { vm: id, stale }, caller) = self.server.called(request)?;
        let id = vm_id(&id)?;
        caller.require_on(&id, TenantRole::Viewer)?;
        self.server.linearize_unless(stale).await?;
        let now = self.server.clock.wall();
        let explained = self.server.state.read(|state| {
            let vm = state.vms.get(&id)?;
            let explanation = explain(state, &id, now)?;
            Some(redacted_explanation(state, &caller, explanation_view(state, &id, vm, &explanation)))
        });
        explained.map(Response::new).ok_or_else(|| status::unknown_vm(&id))
    }

    async fn set_desired(&self, request: Request<SetDesiredRequest>) -> Reply<Vm> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.describe(desired_action(&request), "");
        caller.require_on(&vm, TenantRole::Operator)?;
        let desired = blixard_convert::desired(request.desired)?;
        let id = self.server.request_id(&request.request_id)?;
        let command = if request.force && desired == Desired::Stopped {
            self.server.linearize().await?;
            Command::KillVm { vm: vm.clone() }
        } else {
            Command::SetDesired { vm: vm.clone(), desired }
        };
        self.server.ask_for(id, caller.principal(), command).await?;
        let has_settled = |state: &ClusterState| state.vms.get(&vm).is_none_or(|vm| settled(vm, desired));
        self.server.wait(request.wait_ms, has_settled).await?;
        self.view(&vm, &caller).await.map(Response::new)
    }

    async fn restart(&self, request: Request<RestartVmRequest>) -> Reply<Vm> {
        let is_resumed = request.metadata().contains_key(blixard_api::restart::RESUMED);
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        let id = self.server.request_id(&request.request_id)?;
        let requested = self.server.state.read(|state| state.applied.revision());
        if is_resumed {
            self.server.linearize().await?;
        } else {
            self.server.ask_for(id, caller.principal(), Command::RestartVm { vm: vm.clone() }).await?;
        }
        // The request stays in the state until the VM's placement has ended.
        let arrived =
            |vm: &VmState| !vm.wanted() || vm.restart == Restart::No && settled(vm, Desired::Running);
        self.server.wait(request.wait_ms, |state| state.vms.get(&vm).is_none_or(arrived)).await?;
        let kill_reason = self.server.state.read(|state| kill_since(state, &vm, requested));
        Ok(Response::new(Vm { kill_reason, ..self.view(&vm, &caller).await? }))
    }

    async fn delete(&self, request: Request<DeleteVmRequest>) -> Reply<DeleteVmResponse> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Deployer)?;
        let id = self.server.request_id(&request.request_id)?;
        let files = if request.discard_files { Files::Discard } else { Files::Keep };
        let kept_on = self.server.state.read(|state| kept_on(state, &vm, files));
        let hosts = self.server.state.read(|state| kept_files::hosts(state, &vm, files));
        let command = Command::DeleteVm { vm: vm.clone(), files, source: None, base_revision: None };
        let workload = self.server.state.read(|state| state.workload_of(&vm).clone());
        let warnings = self.server.state.read(|state| references::to_workload(state, &vm));
        self.server.ask_for(id, caller.principal(), command).await?;
        // The replicas of a group are deleted at the same time, so only the result shows whether any remains.
        let is_last = self.server.state.read(|state| !state.holds_domains(&workload));
        let warnings = if is_last { warnings.into_iter().collect() } else { Vec::new() };
        let deleted = self.server.wait(request.wait_ms, |state| !state.vms.contains_key(&vm));
        let (deleted, state_dirs) = tokio::join!(deleted, self.state_dirs(&vm, hosts));
        deleted?;
        let gone = self.server.state.read(|state| !state.vms.contains_key(&vm));
        Ok(Response::new(DeleteVmResponse { gone, kept_on, state_dirs, warnings }))
    }

    type LogsStream = ResponseStream<LogLine>;

    async fn logs(&self, request: Request<LogsRequest>) -> Reply<Self::LogsStream> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Operator)?;
        self.server.linearize().await?;
        let host = self.server.state.read(|state| state.vms.get(&vm).map(|vm| vm.last_host));
        let host = host.ok_or_else(|| status::unknown_vm(&vm))?;
        let host = host.ok_or_else(|| Status::failed_precondition(format!("VM {vm} has never run")))?;
        let console = self.console_with_history(host, &vm, &request).await?;
        if !request.follow {
            return Ok(Response::new(console));
        }
        let api = self.clone();
        let lines = answers(LINES_QUEUED, move |outgoing| api.follow(vm, host, console, request, outgoing));
        Ok(Response::new(lines))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blixard_api::hint::hint_of;
    use blixard_api::v1::console_service_server::{ConsoleService, ConsoleServiceServer};
    use blixard_api::v1::{LogLineKind, StateDirRequest, StateDirResponse};
    use tonic::service::Routes;
    use tonic::transport::Endpoint;

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HOST, OPEN};
    use crate::tests::{FixedChannel, serve};

    fn with_dead_hosts(bench: &Bench) -> VmApi {
        // Nothing listens on this port.
        let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        VmApi { server: bench.server.clone(), hosts: Arc::new(FixedChannel(Ok(channel))) }
    }

    fn lost_console() -> ResponseStream<LogLine> {
        let mut lost = Status::unavailable("the console is lost");
        lost.set_source(Arc::new(std::io::Error::other("the connection is closed")));
        Box::pin(futures_util::stream::iter([Err(lost)]))
    }

    #[tokio::test]
    async fn unreachable_console_error_names_host() {
        let bench = Bench::elected(None);
        let api = with_dead_hosts(&bench);
        let asked = api.console_on(NodeId(HOST), "db".parse().unwrap(), LogsRequest::default());
        let Err(status) = asked.await else { panic!("got a console from an unreachable host") };
        let text = status.message();
        let hint = hint_of(&status).unwrap();
        let expected = "cannot read the console of default/db: host n3 is unreachable:";
        assert!(text.starts_with(expected), "{text}");
        assert!(hint.contains("blixard vm show default/db"), "{hint}");
    }

    #[tokio::test(start_paused = true)]
    async fn follow_reports_move_to_new_host() {
        let bench = Bench::elected(None);
        let vm = bench.deployed_on(OPEN);
        let api = with_dead_hosts(&bench);
        // The journal's last line arrives late, and the stream then stays open.
        let (journal, texts) = tokio::sync::mpsc::channel(1);
        let console: ResponseStream<LogLine> = Box::pin(tokio_stream::wrappers::ReceiverStream::new(texts));
        let request = LogsRequest { vm: vm.to_string(), follow: true, ..LogsRequest::default() };
        let mut lines = answers(8, move |outgoing| api.follow(vm, NodeId(HOST), console, request, outgoing));
        assert!(tokio::time::timeout(Duration::from_millis(250), lines.next()).await.is_err());
        journal
            .try_send(Ok(LogLine { at_ms: 1, text: "last line".to_owned(), ..LogLine::default() }))
            .unwrap();
        assert_eq!(lines.next().await.unwrap().unwrap().text, "last line");
        let moved = lines.next().await.unwrap().unwrap();
        assert_eq!(moved.text, "-- default/web moved to n2 --");
        assert_eq!((moved.kind(), moved.node.as_str()), (LogLineKind::Notice, "n2"));
        let ended = lines.next().await.unwrap().unwrap_err();
        assert!(ended.message().starts_with("cannot read the console of default/web: host n2"), "{ended}");
    }

    #[tokio::test(start_paused = true)]
    async fn follow_waits_for_failover_with_timeout() {
        let bench = Bench::elected(None);
        let vm = bench.deployed_on(OPEN);
        let api = with_dead_hosts(&bench);
        let request = LogsRequest { vm: vm.to_string(), follow: true, ..LogsRequest::default() };
        let follow = |host: u64| {
            let api = api.clone();
            let vm = vm.clone();
            let request = request.clone();
            answers(8, move |outgoing| api.follow(vm, NodeId(host), lost_console(), request, outgoing))
        };
        let mut lines = follow(HOST);
        for text in [
            "-- n3 is not responding; waiting for it to return or for default/web to move --",
            "-- default/web moved to n2 --",
        ] {
            assert_eq!(lines.next().await.unwrap().unwrap().text, text);
        }
        // The VM does not move, because its host is never declared lost.
        let mut lines = follow(OPEN);
        let waits = lines.next().await.unwrap().unwrap();
        assert_eq!(
            waits.text,
            "-- n2 is not responding; waiting for it to return or for default/web to move --"
        );
        assert_eq!(lines.next().await.unwrap().unwrap_err().message(), "the console is lost");
    }

    struct Console;

    #[tonic::async_trait]
    impl ConsoleService for Console {
        type LinesStream = ResponseStream<LogLine>;

        async fn lines(&self, _: Request<LogsRequest>) -> Reply<Self::LinesStream> {
            let line = LogLine { at_ms: 2, text: "next line".to_owned(), ..LogLine::default() };
            Ok(Response::new(Box::pin(futures_util::stream::iter([Ok(line)]))))
        }

        async fn state_dir(&self, _: Request<StateDirRequest>) -> Reply<StateDirResponse> {
            Err(Status::unimplemented("not used by this test"))
        }
    }

    #[tokio::test]
    async fn follow_survives_host_daemon_restart() {
        let (channel, _serving) = serve(Routes::new(ConsoleServiceServer::new(Console))).await;

        let bench = Bench::elected(None);
        let vm = bench.deployed_on(OPEN);
        let api = VmApi { server: bench.server.clone(), hosts: Arc::new(FixedChannel(Ok(channel))) };
        let request = LogsRequest { vm: vm.to_string(), follow: true, ..LogsRequest::default() };
        let lines =
            answers(8, move |outgoing| api.follow(vm, NodeId(OPEN), lost_console(), request, outgoing));
        let texts: Vec<String> = lines.map(|line| line.unwrap().text).collect().await;
        let waits = "-- n2 is not responding; waiting for it to return or for default/web to move --";
        assert_eq!(texts, [waits, "-- reconnected to n2 --", "next line"]);
    }

    #[tokio::test]
    async fn follow_ends_when_vm_is_deleted() {
        let bench = Bench::elected(None);
        let api = with_dead_hosts(&bench);
        let console: ResponseStream<LogLine> = Box::pin(futures_util::stream::pending());
        let request = LogsRequest { follow: true, ..LogsRequest::default() };
        let gone: VmId = "gone".parse().unwrap();
        let mut lines =
            answers(8, move |outgoing| api.follow(gone, NodeId(HOST), console, request, outgoing));
        assert_eq!(lines.next().await.unwrap().unwrap_err().code(), tonic::Code::NotFound);
    }
}
