//! Protection against other websites: DNS rebinding, cross-site requests, framing and injected content.

use axum::extract::Request;
use axum::http::header::{HOST, ORIGIN, UPGRADE};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;

use crate::PublicUrl;

macro_rules! policy {
    ($styles:literal) => {
        concat!(
            "default-src 'none'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; ",
            "base-uri 'self'; frame-ancestors 'none'; style-src ",
            $styles
        )
    };
}

/// xterm.js generates its style sheets at run time.
pub(crate) const TERMINAL_POLICY: &str = policy!("'self' 'unsafe-inline'");

const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", policy!("'self'")),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, browsers send forms with `Origin: null`.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// A response in plain text. It never contains the dashboard's path, which `blixard ui` keeps secret.
pub(crate) type Refusal = (StatusCode, &'static str);

const FOREIGN_HOST: Refusal = (
    StatusCode::FORBIDDEN,
    "The dashboard is not served under this host name. Set `web.url` to the URL in the browser, and make the reverse \
     proxy pass on the Host header.\n",
);
const FOREIGN_ORIGIN: Refusal = (
    StatusCode::FORBIDDEN,
    "The request does not come from a page of the dashboard. Behind a reverse proxy, set `web.url` to the URL in the \
     browser.\n",
);
const OTHER_PATH: Refusal = (
    StatusCode::NOT_FOUND,
    "The dashboard is not at this path. Open the link from `blixard ui`, or the URL in `web.url`.\n",
);

/// Checks `Host` and `Origin`, and removes the path of `url` from the request's.
pub(crate) fn admit(url: &PublicUrl, request: &mut Request) -> Result<(), Refusal> {
    let headers = request.headers();
    let expected =
        headers.get(HOST).and_then(|host| url.origin_for(host.to_str().ok()?)).ok_or(FOREIGN_HOST)?;
    let is_allowed = match headers.get(ORIGIN) {
        Some(origin) => origin.to_str().ok().and_then(|origin| origin.parse().ok()) == Some(expected),
        None => matches!(*request.method(), Method::GET | Method::HEAD) && !headers.contains_key(UPGRADE),
    };
    if !is_allowed {
        return Err(FOREIGN_ORIGIN);
    }
    let rest = request.uri().path_and_query().and_then(|whole| whole.as_str().strip_prefix(url.path()));
    let rest = rest.filter(|rest| rest.is_empty() || rest.starts_with(['/', '?'])).ok_or(OTHER_PATH)?;
    *request.uri_mut() =
        format!("/{}", rest.trim_start_matches(['/', '\\'])).parse().map_err(|_| OTHER_PATH)?;
    Ok(())
}

/// Adds the headers that the response has not set itself.
pub(crate) fn with_security_headers(mut response: Response) -> Response {
    for (name, value) in HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
