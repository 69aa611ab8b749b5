//! Tests of whole requests, against an API with prepared responses.

mod actions;
mod groups;
mod guest;
mod pages;
mod security;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{HeaderMap, Request, Response, StatusCode};
use blixard_api::v1::WhoAmIResponse;
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::{Api, Dashboard, Login};

const URL: &str = "https://blixard.test";

/// Methods are named as in `VmService/Get`. One without a prepared response returns an empty message.
#[derive(Default)]
struct FakeApi {
    responses: Mutex<BTreeMap<String, Result<Vec<u8>, Status>>>,
    /// The latest request of each method.
    requests: Mutex<BTreeMap<String, (HeaderMap, Bytes)>>,
}

impl FakeApi {
    async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, !> {
        let (head, body) = request.into_parts();
        let method = head.uri.path().trim_start_matches("/blixard.v1.").to_owned();
        let message = body.collect().await.unwrap().to_bytes().slice(5..);
        self.requests.lock().insert(method.clone(), (head.headers, message));
        let response = self.responses.lock().get(&method).cloned().unwrap_or(Ok(Vec::new()));
        Ok(response.map_or_else(Status::into_http, |message| {
            let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
            let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]);
            Response::new(Body::new(
                Full::new(Bytes::from(frame)).with_trailers(async { Some(Ok(trailers)) }),
            ))
        }))
    }

    fn returns(&self, method: &str, message: &impl Message) {
        self.responses.lock().insert(method.to_owned(), Ok(message.encode_to_vec()));
    }

    fn fails(&self, method: &str, status: Status) {
        self.responses.lock().insert(method.to_owned(), Err(status));
    }

    fn received<T: Message + Default>(&self, method: &str) -> Option<T> {
        Some(T::decode(self.requests.lock().remove(method)?.1).unwrap())
    }
}

struct Client {
    api: Arc<FakeApi>,
    dashboard: Dashboard,
    /// Sent with each request.
    headers: BTreeMap<&'static str, String>,
}

impl Client {
    fn new(login: Login, url: &str) -> Self {
        let api = Arc::new(FakeApi::default());
        let called = Arc::clone(&api);
        let service = tower::service_fn(move |request| Arc::clone(&called).call(request));
        let parts: Vec<&str> = url.split('/').take(3).collect();
        let headers = [("host", parts[2].to_owned()), ("origin", parts.join("/"))].into();
        Self { api, dashboard: Dashboard::new(Api::new(service), login, url.parse().unwrap()), headers }
    }

    async fn signed_in() -> Self {
        let mut client = Self::new(Login::Token, URL);
        assert_eq!(client.post("/login", "token=+blx1.secret%0A").await.status(), StatusCode::SEE_OTHER);
        client
    }

    async fn admin() -> Self {
        let client = Self::signed_in().await;
        let admin = WhoAmIResponse { admin: true, ..WhoAmIResponse::default() };
        client.api.returns("AccessService/WhoAmI", &admin);
        client
    }

    async fn send(&mut self, method: &str, path: &str, form: &str) -> Response<String> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/x-www-form-urlencoded");
        let request = self
            .headers
            .iter()
            .fold(request, |request, (&name, value)| request.header(name, value.as_bytes()));
        let (head, body) =
            self.dashboard.respond(request.body(form.to_owned().into()).unwrap()).await.into_parts();
        if let Some(cookie) = head.headers.get("set-cookie") {
            let session = cookie.to_str().unwrap().split(';').next().unwrap();
            self.headers.insert("cookie", format!("other=é; {session}"));
        }
        let body = body.collect().await.unwrap().to_bytes();
        Response::from_parts(head, String::from_utf8(body.into()).unwrap())
    }

    async fn get(&mut self, path: &str) -> Response<String> {
        self.send("GET", path, "").await
    }

    async fn post(&mut self, path: &str, form: &str) -> Response<String> {
        self.send("POST", path, form).await
    }

    /// The fields of a form from one of this session's pages.
    async fn own_form(&mut self) -> String {
        let page = self.get("/").await.into_body();
        format!("csrf={}", page.split_once(r#"name="csrf" value=""#).unwrap().1.split('"').next().unwrap())
    }

    async fn shows(&mut self, path: &str, text: &str) {
        let page = self.get(path).await.into_body();
        assert!(page.contains(text), "{path} lacks {text:?}: {page}");
    }
}
