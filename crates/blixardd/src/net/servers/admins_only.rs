//! Restricts a service that a host serves itself to root and to the cluster's admins. Only servers know the policy.

use std::task::{Context, Poll};

use blixard_api::hint::with_hint;
use blixard_api::v1::WhoAmIRequest;
use blixard_api::v1::access_service_client::AccessServiceClient;
use blixard_core::ports::BoxFuture;
use blixard_server::LocalUser;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::{Extensions, Status};

use super::{Forwarded, Servers};

#[derive(Clone)]
pub(crate) struct AdminsOnly<S> {
    pub(crate) servers: Servers,
    pub(crate) service: S,
}

impl<S: NamedService> NamedService for AdminsOnly<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for AdminsOnly<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (Self { servers, mut service }, caller) = (self.clone(), request.extensions().clone());
        Box::pin(async move {
            match require_admin(&servers, caller).await {
                Ok(()) => service.call(request).await,
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}

async fn require_admin(servers: &Servers, caller: Extensions) -> Result<(), Status> {
    // Root can write the host's files anyway.
    if caller.get() == Some(&LocalUser(0)) {
        return Ok(());
    }
    let request = tonic::Request::from_parts(MetadataMap::new(), caller, WhoAmIRequest::default());
    let caller = AccessServiceClient::new(Forwarded::<()>::to(servers)).who_am_i(request).await?.into_inner();
    if caller.admin {
        return Ok(());
    }
    let text = format!("{} is not allowed to do this: it needs an admin", caller.name);
    Err(with_hint(Status::permission_denied(text), "run the command with sudo"))
}
