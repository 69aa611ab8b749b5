//! Forwards deployment calls from a server that is not a builder to one that is.

use blixard_api::hint::with_hint;
use blixard_api::v1::deploy_service_client::DeployServiceClient;
use blixard_api::v1::{ApplyPlanRequest, DeployEvent, DeployRequest};
use blixard_convert::principal::{PRINCIPAL, principal_value};
use blixard_core::model::Principal;
use blixard_model::NodeName;
use futures_util::StreamExt as _;
use tonic::{Request, Response, Status};

use super::{DeployApi, EVENT_MAX, Effect};
use crate::gate::Caller;
use crate::service::{Reply, ResponseStream};
use crate::status;

impl DeployApi {
    /// Forwards a deployment request to a node with the `builder` role.
    pub(super) async fn forward_deploy(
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

/// A request that names its original caller, so that the builder checks that caller's roles instead of this server's.
pub(crate) fn on_behalf_of<T>(by: Option<Principal>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(by) = by.and_then(principal_value) {
        request.metadata_mut().insert(PRINCIPAL, by);
    }
    request
}

/// Converts the error of a call that was forwarded to a builder node. Passes on the builder's own errors, and reports
/// transport errors as a lost connection.
pub(crate) fn builder_lost(builder: &NodeName, status: Status) -> Status {
    if status::is_remote(&status) {
        return status;
    }
    let text = format!("lost the connection to builder {builder}: {}", status::first_line(&status));
    with_hint(Status::unavailable(text), "deploy again; another builder is used if there is one")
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
