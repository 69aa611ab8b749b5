//! `GuestService`: relays sessions and journal queries to a VM's host.

mod journal;
mod leaderless;

use blixard_api::hint::with_hint;
use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::guest_service_server::GuestService;
use blixard_api::v1::{
    GuestInput, GuestJournalEntry, GuestJournalRequest, GuestOpen, GuestOutput, JournalQuery,
};
use blixard_convert::vm_id;
use blixard_core::access::state::TenantRole;
use blixard_core::model::{ClusterState, Instance};
use blixard_model::{NodeId, VmId};
use futures_util::{StreamExt as _, stream};
use tonic::{Request, Response, Status, Streaming};

use self::leaderless::Deadline;
use super::VmApi;
use crate::audit::session_action;
use crate::gate::TokenCall;
use crate::service::{Reply, ResponseStream};
use crate::status;

#[tonic::async_trait]
impl GuestService for VmApi {
    type SessionStream = ResponseStream<GuestOutput>;
    type JournalStream = ResponseStream<GuestJournalEntry>;
    type QueryJournalStream = ResponseStream<GuestJournalEntry>;

    async fn session(&self, request: Request<Streaming<GuestInput>>) -> Reply<Self::SessionStream> {
        let has_token = request.extensions().get::<TokenCall>().is_some();
        let (mut input, caller) = self.server.called(request)?;
        let Some(GuestInput { input: Some(Input::Open(open)) }) = input.message().await? else {
            return Err(Status::invalid_argument("the first message must be `open`"));
        };
        let vm = vm_id(&open.vm)?;
        let (action, detail) = session_action(&open);
        caller.describe(action, &detail);
        caller.require_on(&vm, TenantRole::Deployer)?;
        self.server.linearize().await?;
        let needs_agent = !matches!(open.operation, Some(Operation::Console(_)));
        let Instance { host, name } =
            self.server.state.read(|state| running_instance(state, &vm, needs_agent))?;
        tracing::info!(%vm, by = ?caller.principal(), operation = name_of(open.operation.as_ref()), "opening a session in a guest");
        let open = GuestOpen { vm: name.to_string(), ..open };
        let first = GuestInput { input: Some(Input::Open(open)) };
        let input = stream::iter([first]).chain(input.filter_map(|message| std::future::ready(message.ok())));
        let failed = self.explain_failure(vm, host);
        let mut client = self.hosts.guests_of(host).await.map_err(&failed)?;
        let deadline = Deadline::new(has_token.then(|| self.server.clone()));
        let output = client.session(deadline.input(input)).await.map_err(&failed)?.into_inner();
        Ok(Response::new(deadline.output(output.map(move |message| message.map_err(&failed)))))
    }

    async fn journal(&self, request: Request<GuestJournalRequest>) -> Reply<Self::JournalStream> {
        let (request, caller) = self.server.called(request)?;
        self.relay_journal(&caller, request.into()).await.map(Response::new)
    }

    async fn query_journal(&self, request: Request<JournalQuery>) -> Reply<Self::QueryJournalStream> {
        let (request, caller) = self.server.called(request)?;
        self.relay_journal(&caller, request).await.map(Response::new)
    }
}

impl VmApi {
    /// Passes on the host's own errors, and adds context to transport errors.
    fn explain_failure(&self, vm: VmId, host: NodeId) -> impl Fn(Status) -> Status + Send + Sync + use<> {
        let host = self.server.state.read(|state| state.name_of(host));
        move |status| {
            status::or_unreachable(status, |cause| {
                let lost =
                    Status::unavailable(format!("lost the connection to {vm} on host {host}: {cause}"));
                with_hint(lost, &format!("run `blixard vm show {vm}` to see the VM's status"))
            })
        }
    }
}

fn name_of(operation: Option<&Operation>) -> &'static str {
    match operation {
        Some(Operation::Exec(_)) => "exec",
        Some(Operation::Dial(_)) => "dial",
        Some(Operation::Download(_)) => "download",
        Some(Operation::Upload(_)) => "upload",
        Some(Operation::Console(_)) => "console",
        None => "unknown",
    }
}

fn running_instance(state: &ClusterState, id: &VmId, needs_agent: bool) -> Result<Instance, Status> {
    let vm = state.vms.get(id).ok_or_else(|| status::unknown_vm(id))?;
    let generation = vm.generations.get(&vm.run.generation().unwrap_or(vm.target));
    let spec = generation.and_then(|generation| state.specs.get(&generation.spec));
    if needs_agent && spec.is_none_or(|spec| spec.agent.is_none()) {
        return Err(no_agent(id));
    }
    vm.run.host().map(|host| Instance { host, name: state.instance_name(id) }).ok_or_else(|| {
        let stopped = Status::failed_precondition(format!("VM {id} is not running"));
        with_hint(stopped, &format!("run `blixard vm show {id}` to see why"))
    })
}

fn no_agent(vm: &VmId) -> Status {
    let hint = "import `blixard.nixosModules.guest` in the guest, leave `blixard.vm.agent.enable` on, and deploy again";
    with_hint(Status::failed_precondition(format!("VM {vm} does not have the guest agent")), hint)
}
