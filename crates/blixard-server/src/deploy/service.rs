//! `DeployService`: runs the deployment pipeline, a preview or a comparison within the call.

pub(crate) mod build;
mod diff;
mod domains;
mod events;
mod follow;
mod preview;
mod rehearse;
mod serving;
pub(crate) mod store;
mod unresponsive_hosts;

use std::sync::Arc;

use blixard_api::hint::with_hint;
use blixard_api::v1::deploy_service_client::DeployServiceClient;
use blixard_api::v1::deploy_service_server::DeployService;
use blixard_api::v1::{
    ApplyPlanRequest, DeployEvent, DeployRequest, DiffRequest, DiffResponse, UploadRequest, UploadResponse,
};
use blixard_convert::principal::{PRINCIPAL, principal_value};
use blixard_convert::{locked_source, vm_id};
use blixard_core::access::state::TenantRole;
use blixard_core::model::command::TakeOver;
use blixard_core::model::{Principal, SourceId};
use blixard_core::ports::nix::Selection;
use blixard_model::NodeName;
use futures_util::StreamExt;
use tonic::{Request, Response, Status, Streaming};

use self::diff::diff;
use self::events::Call;
use crate::builders::LastBuilder;
use crate::deploy::{DeployOrder, resolve};
use crate::gate::Caller;
use crate::roots::BuildsInFlight;
use crate::service::{Reply, ResponseStream, answers};
use crate::{ConsoleAccess, Server, status, upload};

pub(crate) use self::events::redact;
pub(crate) use self::follow::follow;

/// Number of deployment progress events buffered for a slow caller. Only build logs are dropped when the buffer is
/// full.
const EVENTS_QUEUED: usize = 1024;

/// Maximum size in bytes of a forwarded event. A plan lists the changed packages of all its VMs in one event.
const EVENT_MAX: usize = 64 << 20;

/// How far a call runs the pipeline.
enum Effect {
    Real,
    /// A real deployment that must match the plan with this ID.
    ApplyPlan(String),
    DryRun,
    /// A dry run that also builds the VMs and compares their closures.
    Plan,
    /// Builds the VMs, and boots the changed ones on copies of their data.
    Rehearse,
}

#[derive(Clone)]
pub struct DeployApi {
    pub(crate) server: Server,
    pub(crate) builds: BuildsInFlight,
    pub(crate) builders: LastBuilder,
    pub(crate) hosts: Arc<dyn ConsoleAccess>,
}

#[tonic::async_trait]
impl DeployService for DeployApi {
    type DeployStream = ResponseStream<DeployEvent>;

    async fn deploy(&self, request: Request<DeployRequest>) -> Reply<Self::DeployStream> {
        let (request, caller) = self.server.called(request)?;
        let effect = if request.dry_run { Effect::DryRun } else { Effect::Real };
        self.start(request, caller, effect).await
    }

    type PlanStream = ResponseStream<DeployEvent>;

    async fn plan(&self, request: Request<DeployRequest>) -> Reply<Self::PlanStream> {
        let (request, caller) = self.server.called(request)?;
        self.start(request, caller, Effect::Plan).await
    }

    type RehearseStream = ResponseStream<DeployEvent>;

    async fn rehearse(&self, request: Request<DeployRequest>) -> Reply<Self::RehearseStream> {
        let (request, caller) = self.server.called(request)?;
        self.start(DeployRequest { prune: false, restart: false, ..request }, caller, Effect::Rehearse).await
    }

    type ApplyPlanStream = ResponseStream<DeployEvent>;

    async fn apply_plan(&self, request: Request<ApplyPlanRequest>) -> Reply<Self::ApplyPlanStream> {
        let (ApplyPlanRequest { deploy, plan_id }, caller) = self.server.called(request)?;
        let request = deploy.filter(|deploy| !deploy.dry_run);
        let request =
            request.ok_or_else(|| Status::invalid_argument("deploy is required, without dry_run"))?;
        if plan_id.len() != 16 || !plan_id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Status::invalid_argument("plan_id must be 16 hexadecimal digits"));
        }
        self.start(request, caller, Effect::ApplyPlan(plan_id)).await
    }

    async fn diff(&self, request: Request<DiffRequest>) -> Reply<DiffResponse> {
        let (request, caller) = self.server.called(request)?;
        let vm = vm_id(&request.vm)?;
        caller.require_on(&vm, TenantRole::Viewer)?;
        // If no builder responds, this server still compares the specs and the sizes.
        if self.server.builder.is_none()
            && let Ok((name, channel)) = self.builders.find(&self.server).await
        {
            let mut client = DeployServiceClient::new(channel).max_decoding_message_size(EVENT_MAX);
            let response = client.diff(on_behalf_of(caller.principal(), request)).await;
            return Ok(Response::new(response.map_err(|status| builder_lost(&name, status))?.into_inner()));
        }
        diff(&self.server, &vm, &request).await.map(Response::new)
    }

    type UploadStream = ResponseStream<UploadResponse>;

    async fn upload(&self, request: Request<Streaming<UploadRequest>>) -> Reply<Self::UploadStream> {
        let (parts, caller) = self.server.called(request)?;
        if self.server.builder.is_none() {
            let (name, channel) = self.builders.find(&self.server).await?;
            let failed = move |status: Status| builder_lost(&name, status);
            // If the caller's upload stream fails, the forwarded stream just ends. The builder notices the missing end
            // marker.
            let parts = parts.filter_map(|part| std::future::ready(part.ok()));
            caller.delegate();
            let request = on_behalf_of(caller.principal(), parts);
            let answers = DeployServiceClient::new(channel).upload(request).await.map_err(&failed)?;
            let answers = answers.into_inner().map(move |answer| answer.map_err(&failed));
            return Ok(Response::new(Box::pin(answers)));
        }
        let server = self.server.clone();
        let builds = self.builds.clone();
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
    ) -> Reply<ResponseStream<DeployEvent>> {
        if self.server.builder.is_none() {
            return self.forward_deploy(request, &caller, effect).await;
        }
        let order = order(&self.server, request, &effect, &caller)?;
        let stream = answers(EVENTS_QUEUED, |events| {
            let call = Call { server: self.server.clone(), caller: caller.clone(), events };
            run(Arc::new(call), self.clone(), order, effect)
        });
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
    ) -> Reply<ResponseStream<DeployEvent>> {
        let by = caller.principal();
        let (name, channel) = self.builders.find(&self.server).await?;
        caller.delegate();
        let failed = move |status: Status| builder_lost(&name, status);
        let mut client = DeployServiceClient::new(channel).max_decoding_message_size(EVENT_MAX);
        let events = match effect {
            Effect::Real | Effect::DryRun => client.deploy(on_behalf_of(by, request)).await,
            Effect::Plan => client.plan(on_behalf_of(by, request)).await,
            Effect::Rehearse => client.rehearse(on_behalf_of(by, request)).await,
            Effect::ApplyPlan(plan_id) => {
                client.apply_plan(on_behalf_of(by, ApplyPlanRequest { deploy: Some(request), plan_id })).await
            }
        };
        let events = events.map_err(&failed)?;
        let events = events.into_inner().map(move |event| event.map_err(&failed));
        Ok(Response::new(Box::pin(events)))
    }
}

async fn run(
    call: Arc<Call>,
    DeployApi { builds, hosts, .. }: DeployApi,
    order: DeployOrder,
    effect: Effect,
) -> Result<(), Status> {
    call.caller.audit_unless(matches!(effect, Effect::DryRun | Effect::Plan));
    let failed = |error| crate::deploy::to_status(&error, &call.caller);
    let resolved =
        resolve(&call.server, &builds, &hosts, order, Arc::<Call>::clone(&call)).await.map_err(failed)?;
    let deployed = match effect {
        Effect::DryRun => return call.dry_run(&resolved).await,
        Effect::Plan => return call.plan(&resolved).await,
        Effect::Rehearse => return call.rehearse(&resolved, &builds).await,
        Effect::Real => resolved.deploy(None).await,
        Effect::ApplyPlan(id) => resolved.deploy(Some(&id)).await,
    };
    follow(&call.server, &*hosts, call.caller.grants(), &deployed.map_err(failed)?, &call.events).await
}

fn order(
    server: &Server,
    request: DeployRequest,
    effect: &Effect,
    caller: &Caller,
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
    let location = source.id.parse::<SourceId>();
    Ok(DeployOrder {
        request: server.request_id(&request.request_id)?,
        by: caller.principal(),
        grants: caller.grants().clone(),
        location: location.map_err(|error| Status::invalid_argument(format!("source.id: {error}")))?,
        source: locked_source(&source)?,
        selection,
        take_over: if request.take_over { TakeOver::Allow } else { TakeOver::Refuse },
        allows_older: request.allow_older,
        // A rehearsal changes no VM.
        starts_empty: request.start_empty || matches!(effect, Effect::Rehearse),
        prune: request.prune,
        show_trace: request.show_trace,
        uses_cache: !request.no_eval_cache,
        is_preview: matches!(effect, Effect::DryRun | Effect::Plan | Effect::Rehearse),
        gitops: None,
        restarts: request.restart,
    })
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
    status::or_unreachable(status, |cause| {
        let lost = Status::unavailable(format!("lost the connection to builder {builder}: {cause}"));
        with_hint(lost, "deploy again; another builder is used if there is one")
    })
}

#[cfg(test)]
mod tests {

    use blixard_api::hint::hint_of;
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
        let relayed = builder_lost(&beta, Status::aborted("the build has failed"));
        assert_eq!((relayed.code(), relayed.message()), (tonic::Code::Aborted, "the build has failed"));
    }
}
