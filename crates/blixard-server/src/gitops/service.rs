//! `GitopsService` and `GitopsPeerService`. A request only changes the state; the leader then starts the poll.

use std::sync::Arc;

use blixard_api::v1::gitops_peer_service_server::GitopsPeerService;
use blixard_api::v1::gitops_service_server::GitopsService;
use blixard_api::v1::{
    ControlGitopsRequest, DeploymentRecord, DeploymentStatus, GetGitopsRequest, GitopsRepository,
    ListGitopsRequest, ListGitopsResponse, PollGitopsRequest, PollGitopsResponse, SyncGitopsRequest,
};
use blixard_convert::gitops_view;
use blixard_core::access::state::TenantRole;
use blixard_core::gitops::state::Tracker;
use blixard_core::model::ClusterState;
use blixard_core::model::command::{AutomationCommand, Command, GitopsControl};
use blixard_core::model::rejection::GitopsRejection;
use blixard_core::rollout::frozen;
use blixard_core::time::UnixMillis;
use blixard_model::GitopsName;
use tonic::{Request, Response, Status};

use crate::rollout;
use crate::roots::BuildsInFlight;
use crate::service::{Reply, parse};
use crate::{Caller, ConsoleAccess, Server, gitops, status};

#[derive(Clone)]
pub struct GitopsApi {
    pub(crate) server: Server,
    pub(crate) builds: BuildsInFlight,
    pub(crate) hosts: Arc<dyn ConsoleAccess>,
}

/// A repository's errors may name a VM of any tenant that it deploys to.
pub(crate) fn may_see(state: &ClusterState, caller: &Caller, tracker: &Tracker) -> bool {
    caller.grants().covers(&state.grants(tracker.principal()), TenantRole::Viewer)
}

fn record(state: &ClusterState, caller: &Caller, number: u64, now: UnixMillis) -> Option<DeploymentRecord> {
    let record = state.rollouts.deployments.get(&number)?;
    let waiting = if record.is_open() { frozen::waiting(state, now) } else { [].into() };
    Some(rollout::service::view(state, caller, number, record, &waiting))
}

/// The repositories that the caller may see.
pub(crate) fn views<'a>(
    state: &'a ClusterState,
    caller: &'a Caller,
    now: UnixMillis,
) -> impl Iterator<Item = GitopsRepository> {
    let visible = state.gitops.iter().filter(|(_, tracker)| may_see(state, caller, tracker));
    visible.map(move |(name, tracker)| view(state, caller, name, tracker, now))
}

fn view(
    state: &ClusterState,
    caller: &Caller,
    name: &GitopsName,
    tracker: &Tracker,
    now: UnixMillis,
) -> GitopsRepository {
    let awaits_promotion = |number| {
        record(state, caller, number, now)
            .is_some_and(|record| record.status() == DeploymentStatus::AwaitingPromotion)
    };
    let view = gitops_view(state, name, tracker, awaits_promotion);
    let control_denied = !caller.grants().covers(&state.grants(tracker.principal()), TenantRole::Deployer);
    GitopsRepository { error: caller.redact(state, &view.error), control_denied, ..view }
}

impl GitopsApi {
    /// A repository that the caller may not see is not found.
    fn read(&self, name: &GitopsName, caller: &Caller) -> Result<GitopsRepository, Status> {
        let found = self.server.state.read(|state| {
            let tracker = state.gitops.get(name).filter(|tracker| may_see(state, caller, tracker))?;
            let now = self.server.clock.wall();
            let view = view(state, caller, name, tracker, now);
            Some(GitopsRepository { record: record(state, caller, view.deployment, now), ..view })
        });
        found.ok_or_else(|| status::refused(GitopsRejection::Unknown { name: name.clone() }))
    }

    async fn control(
        &self,
        caller: &Caller,
        ControlGitopsRequest { request_id, name }: ControlGitopsRequest,
        control: GitopsControl,
    ) -> Reply<GitopsRepository> {
        let server = &self.server;
        let name: GitopsName = parse(&name)?;
        caller.audit_object(format_args!("repository {name}"));
        server.linearize().await?;
        self.read(&name, caller)?;
        let command = Command::Automation(AutomationCommand::Control { name: name.clone(), control });
        server.ask_for(server.request_id(&request_id)?, caller.principal(), command).await?;
        Ok(Response::new(GitopsRepository { record: None, ..self.read(&name, caller)? }))
    }
}

#[tonic::async_trait]
impl GitopsService for GitopsApi {
    async fn list(&self, request: Request<ListGitopsRequest>) -> Reply<ListGitopsResponse> {
        let (ListGitopsRequest { stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        let repositories =
            self.server.state.read(|state| views(state, &caller, self.server.clock.wall()).collect());
        Ok(Response::new(ListGitopsResponse { repositories }))
    }

    async fn get(&self, request: Request<GetGitopsRequest>) -> Reply<GitopsRepository> {
        let (GetGitopsRequest { name, known_revision, wait_ms }, caller) = self.server.called(request)?;
        let name: GitopsName = parse(&name)?;
        self.server.linearize().await?;
        self.read(&name, &caller)?;
        let has_changed =
            |state: &ClusterState| state.gitops.get(&name).is_none_or(|now| now.revision.0 != known_revision);
        self.server.wait(wait_ms, has_changed).await?;
        self.read(&name, &caller).map(Response::new)
    }

    async fn sync(&self, request: Request<SyncGitopsRequest>) -> Reply<GitopsRepository> {
        let (SyncGitopsRequest { request_id, name, force, take_over, start_empty }, caller) =
            self.server.called(request)?;
        let flags = [(force, "--force"), (take_over, "--take-over"), (start_empty, "--start-empty")];
        let set_flags: Vec<_> =
            flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        caller.describe("gitops sync", &set_flags.join(" "));
        let control = GitopsControl::Sync { force, take_over, start_empty };
        self.control(&caller, ControlGitopsRequest { request_id, name }, control).await
    }

    async fn pause(&self, request: Request<ControlGitopsRequest>) -> Reply<GitopsRepository> {
        let (request, caller) = self.server.called(request)?;
        self.control(&caller, request, GitopsControl::Pause).await
    }

    async fn resume(&self, request: Request<ControlGitopsRequest>) -> Reply<GitopsRepository> {
        let (request, caller) = self.server.called(request)?;
        self.control(&caller, request, GitopsControl::Resume).await
    }
}

#[tonic::async_trait]
impl GitopsPeerService for GitopsApi {
    async fn poll(&self, request: Request<PollGitopsRequest>) -> Reply<PollGitopsResponse> {
        self.server.linearize().await?;
        if !self.server.is_server(self.server.calling_member(request.extensions())?) {
            return Err(Status::permission_denied("only servers may call this service"));
        }
        Box::pin(gitops::poll(&self.server, &self.builds, &self.hosts, &parse(&request.get_ref().name)?))
            .await?;
        Ok(Response::new(PollGitopsResponse {}))
    }
}
