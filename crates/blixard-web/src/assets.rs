//! The style sheets, scripts and icons, which are compiled into the program.

use std::hash::{DefaultHasher, Hasher as _};

use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::response::{IntoResponse as _, Response};

pub(crate) const PREFIX: &str = "/assets/";

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! asset {
    ($name:literal, $kind:expr) => {
        ($name, $kind, include_bytes!(concat!("../assets/", $name)))
    };
}

static ASSETS: &[(&str, &str, &[u8])] = &[
    asset!("layout.css", CSS),
    asset!("widgets.css", CSS),
    asset!("pages.css", CSS),
    asset!("logo.svg", "image/svg+xml"),
    asset!("live.js", SCRIPT),
    asset!("controls.js", SCRIPT),
    asset!("terminal.js", SCRIPT),
    asset!("vendor/idiomorph.js", SCRIPT),
    asset!("vendor/xterm.js", SCRIPT),
    asset!("vendor/xterm.css", CSS),
    asset!("vendor/addon-fit.js", SCRIPT),
    asset!("vendor/LICENSES.txt", "text/plain; charset=utf-8"),
];

pub(crate) fn respond(request: &Request) -> Response {
    let name = request.uri().path().strip_prefix(PREFIX);
    let Some(&(_, kind, bytes)) = ASSETS.iter().find(|asset| Some(asset.0) == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    let tag = format!("\"{:x}\"", hasher.finish());
    let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-cache"), (ETAG, &tag)];
    if request.headers().get(IF_NONE_MATCH).is_some_and(|known| *known == *tag) {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }
    (headers, bytes).into_response()
}
