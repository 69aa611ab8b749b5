//! Sessions, and requests from other websites.

use blixard_api::v1::{SetDesiredRequest, WhoAmIResponse};
use futures_util::FutureExt as _;

use super::*;
use crate::login::TOKEN_SESSION_LIFETIME;
use crate::session::SESSIONS_PER_USER;
use crate::{OneTimeLink, PublicUrl};

#[tokio::test]
async fn request_without_session_makes_no_call() {
    let mut client = Client::new(Login::Token, URL);
    client.headers.insert("cookie", "blixard-session=".to_owned());
    for (method, path) in [("GET", "/"), ("GET", "/vms/a/b/socket"), ("POST", "/actions/stop/a/b")] {
        assert_eq!(client.send(method, path, "").await.status(), 401);
    }
    assert!(client.api.requests.lock().is_empty());
}

#[tokio::test]
async fn calls_carry_the_token_and_the_browser_does_not() {
    let mut client = Client::signed_in().await;
    let page = client.get("/vms").await;
    assert!(!page.body().contains("secret") && !client.headers["cookie"].contains("secret"));
    let requests = client.api.requests.lock();
    assert_eq!(requests["MonitoringService/SearchVms"].0["authorization"], "Bearer blx1.secret");
}

#[tokio::test]
async fn foreign_host_is_refused_also_on_loopback() {
    for (url, host, status) in [
        ("http://127.0.0.1:7480", "rebound.test:7480", 403),
        ("http://127.0.0.1:7480", "127.0.0.1.rebound.test", 403),
        ("http://127.0.0.1:7480", "localhost:9000", 200),
        ("http://127.0.0.1:7480", "[::1]:7480", 200),
        ("https://blixard.test:8443", "Blixard.test", 200),
        (URL, "127.0.0.1:7480", 403),
    ] {
        let mut client = Client::new(Login::Token, url);
        client.headers = [("host", host.to_owned())].into();
        assert_eq!(client.get("/login").await.status(), status, "{url} {host}");
    }
}

#[tokio::test]
async fn action_needs_own_origin_and_form() {
    let mut client = Client::admin().await;
    let valid_form = client.own_form().await;
    let foreign = Client::signed_in().await.own_form().await;
    for form in ["", "csrf=", &foreign] {
        assert_eq!(client.post("/actions/stop/web", form).await.status(), 403);
        assert_eq!(client.post("/logout", form).await.status(), 403);
    }
    for origin in ["https://other.test", "https://blixard.test:8080", "http://blixard.test", "null"] {
        client.headers.insert("origin", origin.to_owned());
        assert_eq!(client.post("/actions/stop/web", &valid_form).await.status(), 403, "{origin}");
    }
    client.headers.remove("origin");
    assert_eq!(client.post("/actions/stop/web", &valid_form).await.status(), 403);
    assert_eq!(client.get(&format!("/actions/stop/web?{valid_form}")).await.status(), 200);
    assert_eq!(client.api.received::<SetDesiredRequest>("VmService/SetDesired"), None);
    client.headers.insert("upgrade", "websocket".to_owned());
    assert_eq!(client.get("/vms/a/b/socket").await.status(), 403);
}

#[tokio::test]
async fn link_works_once_and_its_path_stays_secret() {
    let link = OneTimeLink::generate("127.0.0.1:7480".parse().unwrap()).unwrap();
    let (href, url) = (link.href(), link.dashboard_url());
    let mut client = Client::new(Login::Link(link), &url.to_string());
    assert!(!format!("{:?}", client.get("/").await).contains(url.path()));
    assert_eq!(client.get(&format!("{href}0")).await.status(), 401);
    assert_eq!(client.post(&format!("{url}login"), "token=any").await.status(), 401);
    let cookie = client.get(&href).await.headers()["set-cookie"].to_str().unwrap().to_owned();
    assert!(cookie.ends_with(&format!("; Path={}; HttpOnly; SameSite=Lax", url.path())), "{cookie}");
    assert_eq!(client.get(url.path()).await.status(), 200);
    client.headers.remove("cookie");
    assert_eq!(client.get(&href).await.status(), 401);
}

#[tokio::test]
async fn sign_in_redirects_only_within_the_dashboard() {
    let mut client = Client::new(Login::Token, URL);
    for (next, expected) in
        [("/vms?q=a", "/vms?q=a"), ("//x.test", "/x.test"), ("/%5Cx.test", "/x.test"), ("/%09/x.test", "/")]
    {
        let response = client.post("/login", &format!("token=t&next={next}")).await;
        assert_eq!(response.headers()["location"], expected);
        assert!(response.headers()["set-cookie"].as_bytes().ends_with(b"; Secure"));
    }
}

#[tokio::test]
async fn signing_out_ends_the_session_and_its_terminals() {
    let mut client = Client::signed_in().await;
    let (form, headers) = (client.own_form().await, client.headers.clone());
    let cookie = HeaderMap::from_iter([(
        axum::http::header::COOKIE,
        headers["cookie"].as_bytes().try_into().unwrap(),
    )]);
    let session = client.dashboard.sessions.find(&cookie).unwrap();
    assert!(session.clone().ended().now_or_never().is_none());
    client.post("/logout", &form).await;
    client.headers = headers;
    assert_eq!(client.get("/").await.status(), 401);
    assert!(session.ended().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn session_expires() {
    let mut client = Client::signed_in().await;
    tokio::time::advance(TOKEN_SESSION_LIFETIME).await;
    assert_eq!(client.get("/").await.status(), 401);
}

#[tokio::test]
async fn many_sign_ins_end_only_the_same_users_session() {
    for (name, status) in [("other", 200), ("", 401)] {
        let mut client = Client::signed_in().await;
        let headers = client.headers.clone();
        let response = WhoAmIResponse { name: name.to_owned(), ..Default::default() };
        client.api.returns("AccessService/WhoAmI", &response);
        for _ in 0..SESSIONS_PER_USER {
            client.post("/login", "token=t").await;
        }
        client.headers = headers;
        assert_eq!(client.get("/").await.status(), status);
    }
}

#[tokio::test]
async fn only_the_terminal_allows_inline_styles() {
    let mut client = Client::admin().await;
    let vm = blixard_api::v1::Vm { vm: "a/b".to_owned(), ..Default::default() };
    client.api.returns("VmService/Get", &vm);
    for path in ["/", "/missing", "/assets/logo.svg", "/vms/a/b/logs", "/vms/a/b/terminal"] {
        let policy = client.get(path).await.headers()["content-security-policy"].to_str().unwrap().to_owned();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
        assert_eq!(policy.contains("unsafe"), path.ends_with("terminal"), "{path}");
    }
}

#[test]
fn unusable_urls_are_rejected() {
    for url in [
        "a.test",
        "ftp://a.test",
        "http://u@a.test",
        "http://a.test:99999",
        "http://a.test/?a",
        "http://a.test//b",
        "http://a.test/a;b",
    ] {
        assert!(url.parse::<PublicUrl>().is_err(), "{url}");
    }
}

#[tokio::test]
async fn vendored_files_match_their_checksums() {
    let mut client = Client::new(Login::Token, URL);
    for (sum, name) in
        include_str!("../../assets/vendor/SHA256SUMS").lines().map(|line| line.split_once("  ").unwrap())
    {
        let file = client.get(&format!("/assets/vendor/{name}")).await.into_body();
        let digest = ring::digest::digest(&ring::digest::SHA256, file.as_bytes());
        assert_eq!(data_encoding::HEXLOWER.encode(digest.as_ref()), sum, "{name}");
    }
}
