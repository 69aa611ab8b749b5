//! `DeployService`: validates the request and runs the deployment, plan or comparison within the call.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use blixard_core::model::access::TenantRole;
use blixard_core::model::command::TakeOver;
use blixard_core::model::{ClusterState, Departure, Node, Principal, Role};
use blixard_core::ports::nix::Selection;
use blixard_proto::hint::with_hint;
use blixard_proto::principal::{PRINCIPAL, principal_value};
use blixard_proto::v1::deploy_service_client::DeployServiceClient;
use blixard_proto::v1::deploy_service_server::DeployService;
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use blixard_proto::v1::{
    ApplyPlanRequest, DeployEvent, DeployRequest, DiffRequest, DiffResponse, LeaderRequest, UploadRequest,
    UploadResponse,
};
use blixard_proto::{locked_source, vm_id};
use blixard_types::{NodeId, NodeName};
use futures_util::StreamExt;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::{ResponseStream, answers};
use crate::deploy::{DeployOrder, Effect, Unlisted, diff, redact, run};
use crate::gate::Caller;
use crate::roots::BuildsInFlight;
use crate::{Server, status, upload};

/// Number of deployment progress events buffered for a slow caller. Only build logs are dropped when the buffer is
/// full.
const EVENTS_QUEUED: usize = 1024;

/// Maximum size in bytes of a forwarded event. A plan lists the changed packages of all its VMs in one event.
const EVENT_MAX: usize = 64 << 20;

/// Timeout for probing another builder. A probe takes about a millisecond within a data centre.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of times that the previously used builder node is probed before another builder is tried. An unanswered probe
/// takes at least 2 s.
const PREFERRED_PROBES: u32 = 3;

#[derive(Clone)]
pub struct DeployApi {
    pub(super) server: Server,
    pub(super) builds: BuildsInFlight,
    pub(super) builders: BuildersElsewhere,
}

/// The builder node that the last deployment request was forwarded to.
#[derive(Debug, Clone, Default)]
pub(super) struct BuildersElsewhere(Arc<Mutex<Option<NodeId>>>);

impl BuildersElsewhere {
    fn last(&self) -> MutexGuard<'_, Option<NodeId>> {
        // A poisoned lock is safe to use, because no code panics in the middle of updating the stored node ID.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[tonic::async_trait]
impl DeployService for DeployApi {
    type DeployStream = ResponseStream<DeployEvent>;

    async fn deploy(&self, request: Request<DeployRequest>) -> Result<Response<Self::DeployStream>, Status> {
        let (request, caller) = self.server.called(request)?;
        let effect = if request.dry_run { Effect::DryRun } else { Effect::Real };
        self.start(request, caller, effect).await
    }

    type PlanStream = ResponseStream<DeployEvent>;

    async fn plan(&self, request: Request<DeployRequest>) -> Result<Response<Self::PlanStream>, Status> {
        let (request, caller) = self.server.called(request)?;
        self.start(request, caller, Effect::Plan).await
    }

    type ApplyPlanStream = ResponseStream<DeployEvent>;

    async fn apply_plan(
        &self,
        request: Request<ApplyPlanRequest>,
    ) -> Result<Response<Self::ApplyPlanStream>, Status> {
        let (ApplyPlanRequest { deploy, plan_id }, caller) = self.server.called(request)?;
        let request = deploy.filter(|deploy| !deploy.dry_run);
        let request =
            request.ok_or_else(|| Status::invalid_argument("deploy is required, without dry_run"))?;
        if plan_id.len() != 16 || !plan_id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Status::invalid_argument("plan_id must be 16 hexadecimal digits"));
        }
        self.start(request, caller, Effect::ApplyPlan(plan_id)).await
    }

    async fn diff(&self, request: Request<DiffRequest>) -> Result<Response<DiffResponse>, Status> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        // If no builder responds, this server still compares the specs and the sizes.
        if self.server.builder.is_none()
            && let Ok((name, channel)) = self.remote_builder().await
        {
            let mut client = DeployServiceClient::new(channel).max_decoding_message_size(EVENT_MAX);
            let response = client.diff(on_behalf_of(caller.principal(), request)).await;
            return Ok(Response::new(response.map_err(|status| builder_lost(&name, status))?.into_inner()));
        }
        diff(&self.server, &vm, &request).await.map(Response::new)
    }

    type UploadStream = ResponseStream<UploadResponse>;

    async fn upload(
        &self,
        request: Request<Streaming<UploadRequest>>,
    ) -> Result<Response<Self::UploadStream>, Status> {
        let caller = self.server.caller(&request)?;
        let (parts, by) = self.server.asked(request)?;
        if self.server.builder.is_none() {
            let (name, channel) = self.remote_builder().await?;
            let failed = move |status: Status| builder_lost(&name, status);
            // If the caller's upload stream fails, the forwarded stream just ends. The builder notices the missing end
            // marker.
            let parts = parts.filter_map(|part| std::future::ready(part.ok()));
            caller.delegate();
            let request = on_behalf_of(by, parts);
            let answers = DeployServiceClient::new(channel).upload(request).await.map_err(&failed)?;
            let answers = answers.into_inner().map(move |answer| answer.map_err(&failed));
            return Ok(Response::new(Box::pin(answers)));
        }
        let (server, builds) = (self.server.clone(), self.builds.clone());
        let stream = answers(upload::ANSWERS_QUEUED, |answers| async move {
            upload::run(&server, &builds, parts, &answers).await
        });
        Ok(Response::new(stream))
    }
}

impl DeployApi {
    /// Starts a deployment, a dry run or a plan, here or on a builder.
    async fn start(
        &self,
        request: DeployRequest,
        caller: Caller,
        effect: Effect,
    ) -> Result<Response<ResponseStream<DeployEvent>>, Status> {
        if self.server.builder.is_none() {
            return self.forward_deploy(request, &caller, effect).await;
        }
        let order = order(&self.server, request, effect, caller.clone())?;
        let (server, builds) = (self.server.clone(), self.builds.clone());
        let stream =
            answers(EVENTS_QUEUED, |events| async move { run(&server, &builds, order, &events).await });
        if caller.grants().admin {
            return Ok(Response::new(stream));
        }
        let server = self.server.clone();
        let redacted = stream.map(move |event| event.map(|event| redact(&server, &caller, event)));
        Ok(Response::new(Box::pin(redacted)))
    }

    /// Forwards a deployment request to a node with the `builder` role.
    async fn forward_deploy(
        &self,
        request: DeployRequest,
        caller: &Caller,
        effect: Effect,
    ) -> Result<Response<ResponseStream<DeployEvent>>, Status> {
        let by = caller.principal();
        let (name, channel) = self.remote_builder().await?;
        caller.delegate();
        let failed = move |status: Status| builder_lost(&name, status);
        let mut client = DeployServiceClient::new(channel).max_decoding_message_size(EVENT_MAX);
        let events = match effect {
            Effect::Real | Effect::DryRun => client.deploy(on_behalf_of(by, request)).await,
            Effect::Plan => client.plan(on_behalf_of(by, request)).await,
            Effect::ApplyPlan(plan_id) => {
                client.apply_plan(on_behalf_of(by, ApplyPlanRequest { deploy: Some(request), plan_id })).await
            }
        };
        let events = events.map_err(&failed)?;
        let events = events.into_inner().map(move |event| event.map_err(&failed));
        Ok(Response::new(Box::pin(events)))
    }

    /// Returns the first builder node that responds. Prefers the builder that was used last, so that an upload and its
    /// deployment reach the same builder.
    async fn remote_builder(&self) -> Result<(NodeName, Channel), Status> {
        self.server.linearize().await?;
        let last = *self.builders.last();
        let builders = self.server.state_store.read(|state| builders(state, self.server.node, last));
        let mut failures = Vec::new();
        for (node, name) in builders {
            // The previously used builder may hold the caller's uploaded sources, so do not switch to another builder
            // after only a short stall.
            let mut probed = self.probe(node).await;
            for _ in 1..PREFERRED_PROBES {
                if probed.is_err() && failures.is_empty() {
                    probed = self.probe(node).await;
                }
            }
            match probed {
                Ok(channel) => {
                    *self.builders.last() = Some(node);
                    return Ok((name, channel));
                }
                Err(reason) => failures.push(format!("{name}: {reason}")),
            }
        }
        if failures.is_empty() {
            let status = Status::failed_precondition("no server has the `builder` role");
            return Err(with_hint(status, "add `builder` to `node.roles` in a server's blixardd.toml"));
        }
        let status = Status::unavailable(format!("no builder responds: {}", failures.join("; ")));
        Err(with_hint(status, "run `systemctl status blixardd` on the builders"))
    }

    async fn probe(&self, node: NodeId) -> Result<Channel, String> {
        let text = |status: Status| status::first_line(&status);
        let channel = self.server.peers.bulk_channel(node).await.map_err(text)?;
        let mut asked = PeerServiceClient::new(channel.clone());
        match timeout(PROBE_TIMEOUT, asked.leader(LeaderRequest {})).await {
            Ok(answer) => answer.map(|_| channel).map_err(text),
            Err(_) => Err("the request timed out".to_owned()),
        }
    }
}

/// A request that names its original caller, so that the builder checks that caller's roles instead of this server's.
fn on_behalf_of<T>(by: Option<Principal>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(by) = by.and_then(principal_value) {
        request.metadata_mut().insert(PRINCIPAL, by);
    }
    request
}

/// Converts the error of a call that was forwarded to a builder node. Passes on the builder's own errors, and reports
/// transport errors as a lost connection.
fn builder_lost(builder: &NodeName, status: Status) -> Status {
    if status::is_remote(&status) {
        return status;
    }
    let text = format!("lost the connection to builder {builder}: {}", status::first_line(&status));
    with_hint(Status::unavailable(text), "deploy again; another builder is used if there is one")
}

/// The other builders that are not being removed: `last` first, then by node ID.
fn builders(state: &ClusterState, here: NodeId, last: Option<NodeId>) -> Vec<(NodeId, NodeName)> {
    let builds = |(id, node): &(&NodeId, &Node)| {
        let roles = node.roles.is_superset(&[Role::Server, Role::Builder].into());
        **id != here && roles && node.departure == Departure::NotRequested
    };
    let named = |(&id, node): (&NodeId, &Node)| (id, node.name.clone());
    let mut builders: Vec<_> = state.nodes.iter().filter(builds).map(named).collect();
    builders.sort_by_key(|(id, _)| Some(*id) != last);
    builders
}

fn order(
    server: &Server,
    request: DeployRequest,
    effect: Effect,
    caller: Caller,
) -> Result<DeployOrder, Status> {
    let source = request.source.ok_or_else(|| Status::invalid_argument("source is required"))?;
    let selection = match (request.attributes, request.configurations) {
        (named, configurations) if named.is_empty() && configurations.is_empty() => Selection::All,
        (named, configurations) if configurations.is_empty() => Selection::Named(named),
        (named, configurations) if named.is_empty() => Selection::Configurations(configurations),
        (named, configurations) => Selection::Mixed { named, configurations },
    };
    if request.prune && selection != Selection::All {
        return Err(Status::invalid_argument("prune requires deploying the whole flake"));
    }
    Ok(DeployOrder {
        request: server.request_id(&request.request_id)?,
        by: caller.principal(),
        caller,
        id: source.id.parse().map_err(|error| Status::invalid_argument(format!("source.id: {error}")))?,
        source: locked_source(&source)?,
        selection,
        named: None,
        take_over: if request.take_over { TakeOver::Allow } else { TakeOver::Refuse },
        effect,
        unlisted: if request.prune { Unlisted::Remove } else { Unlisted::Keep },
        show_trace: request.show_trace,
        rollout: blixard_core::model::command::DeployRollout::default(),
    })
}

#[cfg(test)]
mod tests {
    use blixard_core::model::Fence;
    use blixard_proto::hint::hint_of;
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn lost_builder_error_has_name_and_hint() {
        let beta = "beta".parse().unwrap();
        // Nothing listens on this port.
        let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let asked = DeployServiceClient::new(channel).deploy(DeployRequest::default()).await;
        let Err(lost) = asked else { panic!("the call succeeded without a server") };
        let status = builder_lost(&beta, lost);
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert!(status.message().starts_with("lost the connection to builder beta:"), "{}", status.message());
        assert!(hint_of(&status).unwrap().starts_with("deploy again"));
        let said = builder_lost(&beta, Status::aborted("the build has failed"));
        assert_eq!((said.code(), said.message()), (tonic::Code::Aborted, "the build has failed"));
    }

    #[test]
    fn builders_prefer_last_used_and_skip_departing() {
        let mut state = ClusterState::default();
        let builds = [Role::Server, Role::Builder];
        let roles: [&[Role]; 6] = [&builds, &builds, &builds, &builds, &[Role::Server], &[Role::Builder]];
        for (id, roles) in (1_u64..).zip(roles) {
            let name = format!("n{id}").parse().unwrap();
            let node = Node::new(name, roles.iter().copied().collect(), Fence::Open);
            state.nodes.insert(NodeId(id), node);
        }
        state.nodes.get_mut(&NodeId(2)).unwrap().departure = Departure::Requested;
        let asked = |here: u64, last: Option<u64>| {
            let builders = builders(&state, NodeId(here), last.map(NodeId));
            builders.into_iter().map(|(id, _)| id.0).collect::<Vec<_>>()
        };
        assert_eq!(asked(5, None), [1, 3, 4]);
        assert_eq!(asked(5, Some(4)), [4, 1, 3]);
        assert_eq!(asked(5, Some(2)), [1, 3, 4], "node 2 is being removed");
        assert_eq!(asked(1, None), [3, 4]);
    }
}
