//! Follows an admitted call to its end: closes its streams if the caller loses access, redacts its error, and audits
//! its result.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use blixard_api::hint::{hint_of, with_hint};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Response};
use tonic::{Code, Status};

use super::identity::Credential;
use super::observer::ObservedCall;
use super::{Caller, Gate};
use crate::Server;
use crate::audit::AuditResult;
use crate::status::reworded;

/// How often the caller of an open stream is authenticated again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Checks that a caller still has the access with which their call was admitted.
#[derive(Clone)]
pub(super) struct Validity(Arc<(Gate, Credential, Caller)>);

impl Validity {
    pub(super) fn new(gate: Gate, credential: Credential, caller: &Caller) -> Self {
        Self(Arc::new((gate, credential, caller.clone())))
    }

    fn check(&self) -> Result<(), Status> {
        let (gate, credential, caller) = &*self.0;
        let then = caller.grants();
        let now = gate.identify(credential)?.grants;
        if now.admin || !then.admin && then.roles.iter().all(|(tenant, &role)| now.has(tenant, role)) {
            return Ok(());
        }
        let status = Status::permission_denied("a new policy has removed one of your roles");
        Err(with_hint(status, "run the command again, or `blixard whoami` to see your roles"))
    }
}

/// A call whose result is not known yet. Dropping it audits the call as cancelled.
pub(super) struct Pending {
    server: Arc<Server>,
    caller: Caller,
    observed: ObservedCall,
}

impl Pending {
    pub(super) const fn new(server: Arc<Server>, caller: Caller, observed: ObservedCall) -> Self {
        Self { server, caller, observed }
    }

    /// A call that fails before its first message has its status in the headers. Any other has it in the trailers.
    pub(super) fn respond(self, mut response: Response<Body>, validity: Option<Validity>) -> Response<Body> {
        self.observed.responded();
        if self.finish(response.headers_mut()) {
            return response;
        }
        response.map(|body| Body::new(Watched::new(body, validity, Some(self))))
    }

    /// Audits and redacts the status in `headers`. Returns whether there is one.
    fn finish(&self, headers: &mut HeaderMap) -> bool {
        let Some(code) = headers.get(Status::GRPC_STATUS) else { return false };
        self.observed.finished(Code::from_bytes(code.as_bytes()));
        if code == "0" {
            self.end(AuditResult::Ok, "");
        } else if let Some(status) = Status::from_header_map(headers) {
            let result = match status.code() {
                Code::PermissionDenied | Code::Unauthenticated => AuditResult::Refused,
                Code::Cancelled => AuditResult::Cancelled,
                _ => AuditResult::Failed,
            };
            if self.caller.grants().admin {
                self.end(result, status.message());
            } else {
                // The caller can also read the audit entry.
                let status = self.redacted(&status);
                self.end(result, status.message());
                set_status(headers, &status);
            }
        }
        true
    }

    fn redacted(&self, status: &Status) -> Status {
        let redact = |text: &str| self.server.state.read(|state| self.caller.redact(state, text));
        let redacted = reworded(status, redact(status.message()));
        match hint_of(status) {
            Some(hint) => with_hint(redacted, &redact(&hint)),
            None => redacted,
        }
    }

    fn end(&self, result: AuditResult, error: &str) {
        if let Some(record) = self.caller.record() {
            record.end(result, error);
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.end(AuditResult::Cancelled, "");
    }
}

fn set_status(headers: &mut HeaderMap, status: &Status) {
    if let Err(error) = status.add_header(headers) {
        tracing::warn!(%error, "cannot encode a gRPC status");
    }
}

/// The body of a request or a response. Both are watched, because a client that reads nothing could keep sending.
pub(super) struct Watched {
    body: Body,
    validity: Option<Validity>,
    due: Instant,
    /// Created when the body first has to wait, which the body of a short call never does.
    timer: Option<Pin<Box<Sleep>>>,
    /// `None` for a request.
    response: Option<Pending>,
}

impl Watched {
    fn new(body: Body, validity: Option<Validity>, response: Option<Pending>) -> Self {
        Self { body, validity, due: Instant::now() + RECHECK_INTERVAL, timer: None, response }
    }

    pub(super) fn request(body: Body, validity: Validity) -> Self {
        Self::new(body, Some(validity), None)
    }

    /// Drops the body, which cancels the handler's work, and returns the last frame.
    fn close(&mut self, status: Status) -> Result<Frame<Bytes>, Status> {
        (self.body, self.validity) = (Body::empty(), None);
        let Some(response) = &self.response else { return Err(status) };
        response.observed.finished(status.code());
        response.end(AuditResult::Cancelled, status.message());
        let mut trailers = HeaderMap::new();
        set_status(&mut trailers, &status);
        Ok(Frame::trailers(trailers))
    }
}

impl http_body::Body for Watched {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            if let Some(validity) = &this.validity
                && Instant::now() >= this.due
            {
                if let Err(status) = validity.check() {
                    return Poll::Ready(Some(this.close(status)));
                }
                (this.due, this.timer) = (Instant::now() + RECHECK_INTERVAL, None);
            }
            if let Poll::Ready(mut frame) = Pin::new(&mut this.body).poll_frame(context) {
                if let (Some(Ok(frame)), Some(response)) = (&mut frame, &this.response)
                    && let Some(trailers) = frame.trailers_mut()
                {
                    response.finish(trailers);
                }
                return Poll::Ready(frame);
            }
            if this.validity.is_none() {
                return Poll::Pending;
            }
            let due = this.due;
            ready!(this.timer.get_or_insert_with(|| Box::pin(sleep_until(due))).as_mut().poll(context));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
