//! `BuildService`: lists the failed evaluations and builds, and reads a log from its builder.

use std::io::ErrorKind;

use blixard_api::hint::with_hint;
use blixard_api::v1::build_service_client::BuildServiceClient;
use blixard_api::v1::build_service_server::BuildService;
use blixard_api::v1::{
    self, BuildLogRequest, BuildLogResponse, ListFailedBuildsRequest, ListFailedBuildsResponse,
};
use blixard_convert::failed_build_view;
use blixard_core::access::state::TenantRole;
use blixard_core::model::{ClusterState, FailedBuild};
use tonic::{Request, Response, Status};

use super::on_behalf_of;
use crate::service::Reply;
use crate::{Caller, Server, status};

#[derive(Clone)]
pub struct BuildApi {
    pub(crate) server: Server,
}

/// A flake that fails has no known tenant, so those of its deployer count.
pub(crate) fn may_read(state: &ClusterState, caller: &Caller, build: &FailedBuild, role: TenantRole) -> bool {
    let covers = |by| caller.principal() == Some(by) || caller.grants().covers(&state.grants(by), role);
    caller.grants().admin || build.by.is_some_and(covers)
}

fn visible<'a>(
    state: &'a ClusterState,
    caller: &'a Caller,
) -> impl Iterator<Item = (&'a u64, &'a FailedBuild)> {
    state.failed_builds.iter().rev().filter(|(_, build)| may_read(state, caller, build, TenantRole::Viewer))
}

fn view(state: &ClusterState, caller: &Caller, number: u64, build: &FailedBuild) -> v1::FailedBuild {
    let role = TenantRole::Operator;
    let may_read_log = caller.grants().has_anywhere(role) && may_read(state, caller, build, role);
    v1::FailedBuild { log_denied: !may_read_log, ..failed_build_view(state, number, build) }
}

fn find(state: &ClusterState, caller: &Caller, wanted: u64) -> Result<(u64, FailedBuild), Status> {
    let found = visible(state, caller).find(|(number, _)| wanted == 0 || **number == wanted);
    let (number, build) = found.ok_or_else(|| match wanted {
        0 => Status::not_found("no failed build has been recorded"),
        _ => with_hint(Status::not_found(format!("build {wanted} not found")), "run `blixard build list`"),
    })?;
    if !may_read(state, caller, build, TenantRole::Operator) {
        let text =
            format!("the log of build {number} needs the role operator in every tenant of its deployer");
        return Err(Status::permission_denied(text));
    }
    Ok((*number, build.clone()))
}

#[tonic::async_trait]
impl BuildService for BuildApi {
    async fn list(&self, request: Request<ListFailedBuildsRequest>) -> Reply<ListFailedBuildsResponse> {
        let (ListFailedBuildsRequest { stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        let builds = self.server.state.read(|state| {
            visible(state, &caller).map(|(number, build)| view(state, &caller, *number, build)).collect()
        });
        Ok(Response::new(ListFailedBuildsResponse { builds }))
    }

    async fn log(&self, request: Request<BuildLogRequest>) -> Reply<BuildLogResponse> {
        let server = &self.server;
        let (BuildLogRequest { number }, caller) = server.called(request)?;
        server.linearize().await?;
        let (number, build) = server.state.read(|state| find(state, &caller, number))?;
        let view = server.state.read(|state| failed_build_view(state, number, &build));
        let unread = |cause: String| {
            let text = format!("cannot read the log of build {number} from {}: {cause}", view.builder);
            with_hint(Status::unavailable(text), "`blixard build list` has the error without its log")
        };
        if build.builder != server.node {
            let channel = server.peers.bulk_channel(build.builder).await;
            let mut client =
                BuildServiceClient::new(channel.map_err(|status| unread(status::first_line(&status)))?);
            let response = client.log(on_behalf_of(caller.principal(), BuildLogRequest { number })).await;
            let response = response.map_err(|error| status::or_unreachable(error, unread))?;
            return Ok(Response::new(response.into_inner()));
        }
        let builder =
            server.builder.as_ref().ok_or_else(|| unread("it is no longer a builder".to_owned()))?;
        let log = builder.logs.read(build.log).await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                Status::not_found(format!("{} no longer has the log of build {number}", view.builder))
            }
            _ => unread(error.to_string()),
        })?;
        Ok(Response::new(BuildLogResponse { build: Some(view), log }))
    }
}
