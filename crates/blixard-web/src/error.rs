//! Turns errors of the API into pages.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::html;
use tonic::{Code, Status};

use crate::page::Page;
use crate::view::widget;

pub(crate) struct PageError(Status);

impl From<Status> for PageError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        page(&self.0).into_response()
    }
}

pub(crate) fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

pub(crate) fn page(error: &Status) -> Page {
    let status = http_status(error);
    let title = match status {
        StatusCode::NOT_FOUND => "Not found",
        StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => "Not allowed",
        StatusCode::SERVICE_UNAVAILABLE => "The cluster is not available",
        _ => "This page cannot be shown",
    };
    let content = html! {
        header.heading { h1 { (title) } }
        (widget::error(error))
        p { a.button href="./" { "Go to the overview" } }
    };
    // Each refusal is audited, so it must not be repeated.
    let is_live = !matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated);
    Page { status, is_live, ..Page::new(title, content) }
}

/// Limits the time of API calls.
pub(crate) async fn within<T>(
    limit: Duration,
    calls: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late = |_| Err(Status::deadline_exceeded(format!("no response within {} s", limit.as_secs())));
    tokio::time::timeout(limit, calls).await.unwrap_or_else(late)
}
