//! Wraps a gRPC service so that every status it returns fits into HTTP/2 headers.
//!
//! The wrapper works on HTTP responses. It therefore covers unary calls, streams, and statuses that were forwarded
//! from another node.

use std::task::{Context, Poll};

use blixard_api::status_limit::shortened;
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

/// Wraps a gRPC service, and shortens its overlong error messages.
#[derive(Debug, Clone)]
pub struct Bounded<S>(pub(crate) S);

impl<S: NamedService> NamedService for Bounded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Bounded<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.0.call(request);
        Box::pin(async move { Ok(bound_response(response.await?)) })
    }
}

/// Shortens the gRPC status in a response. A call that fails before its first message has the status in the headers.
/// Any other has it in the trailers.
fn bound_response(mut response: Response<Body>) -> Response<Body> {
    bound_headers(response.headers_mut());
    response.map(|body| {
        Body::new(body.map_frame(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                bound_headers(trailers);
            }
            frame
        }))
    })
}

fn bound_headers(headers: &mut HeaderMap) {
    if let Some(short) = Status::from_header_map(headers).as_ref().and_then(shortened)
        && let Err(error) = short.add_header(headers)
    {
        tracing::warn!(%error, "cannot shorten a gRPC status");
    }
}

#[cfg(test)]
mod tests {
    use blixard_api::hint::{hint_of, with_hint};
    use tonic::Code;

    use super::*;

    fn long_status() -> Status {
        with_hint(Status::aborted(format!("first\n{}last", "a line of a log\n".repeat(5_000))), "a hint")
    }

    fn assert_shortened(headers: &HeaderMap) {
        assert!(headers["grpc-message"].len() < 12 << 10, "{}", headers["grpc-message"].len());
        let status = Status::from_header_map(headers).unwrap();
        assert_eq!((status.code(), hint_of(&status).as_deref()), (Code::Aborted, Some("a hint")));
        assert!(status.message().starts_with("first\n") && status.message().ends_with("\nlast"));
    }

    #[test]
    fn status_in_headers_is_shortened() {
        assert_shortened(bound_response(long_status().into_http()).headers());
    }

    #[tokio::test]
    async fn status_in_trailers_is_shortened() {
        let mut trailers = HeaderMap::new();
        long_status().add_header(&mut trailers).unwrap();
        let message = http_body_util::Full::new(bytes::Bytes::from_static(b"message"));
        let body = Body::new(message.with_trailers(async { Some(Ok(trailers)) }));
        let received = bound_response(Response::new(body)).into_body().collect().await.unwrap();
        assert_shortened(received.trailers().unwrap());
    }
}
