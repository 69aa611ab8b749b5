//! API tokens and the commands of `AccessService` and `AuditService`, against a fake daemon with a TLS listener.

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use blixard_api::v1;
use blixard_api::v1::access_service_client::AccessServiceClient;
use blixard_api::v1::access_service_server::{AccessService, AccessServiceServer};
use blixard_api::v1::audit_service_server::{AuditService, AuditServiceServer};
use blixard_pki::{AccessToken, ApiTls, TokenSecret};
use serde_json::json;
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{NOW_MS, Run, environment};
use crate::connect::{Api, Target, connect};
use crate::context::ContextsFile;
use crate::error::RETRY_AFTER;
use crate::run::run;

#[derive(Clone)]
struct Services {
    token: String,
    /// The number of further calls that exceed the rate limit.
    limited: Arc<AtomicU32>,
}

type Reply<T> = Result<Response<T>, Status>;

impl Services {
    fn reply<T, R>(&self, request: Request<T>, respond: impl FnOnce(T) -> R) -> Reply<R> {
        let sent = request.metadata().get("authorization").map(|value| value.to_str().unwrap().to_owned());
        if sent != Some(format!("Bearer {}", self.token)) {
            return Err(Status::unauthenticated("the token is unknown"));
        }
        if self.limited.load(Ordering::Relaxed) > 0 {
            self.limited.fetch_sub(1, Ordering::Relaxed);
            let mut status = Status::resource_exhausted("rate limit exceeded");
            status.metadata_mut().insert(RETRY_AFTER, 1.into());
            return Err(status);
        }
        Ok(Response::new(respond(request.into_inner())))
    }
}

fn stored(id: String, expires_ms: u64) -> v1::ApiToken {
    v1::ApiToken { id, user: "ci".to_owned(), expires_ms, note: "a\njob".to_owned(), ..Default::default() }
}

#[tonic::async_trait]
impl AccessService for Services {
    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        let roles = [("shop".to_owned(), "deployer".to_owned())].into();
        self.reply(request, |_| v1::WhoAmIResponse { name: "ci".to_owned(), roles, ..Default::default() })
    }

    async fn apply_policy(&self, _: Request<v1::ApplyPolicyRequest>) -> Reply<v1::ApplyPolicyResponse> {
        Err(Status::unimplemented(""))
    }

    async fn list_tenants(&self, request: Request<v1::ListTenantsRequest>) -> Reply<v1::ListTenantsResponse> {
        let of = |used, quota| Some(v1::QuotaUse { used, quota });
        let shop = v1::TenantUse {
            name: "shop".to_owned(),
            vms: of(2, Some(10)),
            vcpus: of(3, None),
            memory_mib: of(512, Some(4096)),
            disk_mib: of(0, Some(0)),
        };
        self.reply(request, |_| v1::ListTenantsResponse { tenants: vec![shop] })
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateApiTokenRequest>,
    ) -> Reply<v1::CreateApiTokenResponse> {
        self.reply(request, |request| v1::CreateApiTokenResponse {
            token: "blx1.new".to_owned(),
            info: Some(stored("3f9a".to_owned(), NOW_MS + request.ttl_ms)),
        })
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListApiTokensRequest>,
    ) -> Reply<v1::ListApiTokensResponse> {
        let tokens = vec![stored("3f9a".to_owned(), NOW_MS + 1000), stored("77c0".to_owned(), NOW_MS)];
        self.reply(request, |_| v1::ListApiTokensResponse { tokens })
    }

    async fn revoke_token(&self, request: Request<v1::RevokeApiTokenRequest>) -> Reply<v1::ApiToken> {
        self.reply(request, |request| stored(request.id, NOW_MS))
    }

    async fn rotate_api_key(
        &self,
        request: Request<v1::RotateApiKeyRequest>,
    ) -> Reply<v1::RotateApiKeyResponse> {
        self.reply(request, |request| {
            let id = if request.confirm { "confirmed" } else { "3f9a" };
            v1::RotateApiKeyResponse { tokens: vec![stored(id.to_owned(), NOW_MS + 1000)] }
        })
    }
}

#[tonic::async_trait]
impl AuditService for Services {
    async fn list(&self, request: Request<v1::ListAuditRequest>) -> Reply<v1::ListAuditResponse> {
        self.reply(request, |request| {
            let call = v1::AuditedCall {
                at_ms: request.since_ms,
                user: request.user,
                action: "vm stop".to_owned(),
                object: format!("{}/web", request.tenant),
                result: "refused".to_owned(),
                detail: "needs\n\u{1b}[2Joperator".to_owned(),
                server: "alpha".to_owned(),
            };
            v1::ListAuditResponse { calls: vec![call], truncated: request.limit == 1 }
        })
    }
}

struct Cluster {
    token: AccessToken,
    limited: Arc<AtomicU32>,
    /// Closes all connections.
    hang_up: Arc<Notify>,
    home: tempfile::TempDir,
    _tasks: JoinSet<()>,
}

impl Cluster {
    async fn start() -> Self {
        let (tls, listener) =
            (ApiTls::new([1; 32]).unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let addresses = vec![listener.local_addr().unwrap().to_string().parse().unwrap()];
        let token = AccessToken { secret: TokenSecret([7; 32]), pin: tls.pin(), addresses };
        let services = Services { token: token.to_string(), limited: Arc::default() };
        let limited = Arc::clone(&services.limited);
        let (accepted, incoming) = tokio::sync::mpsc::channel(1);
        let router = tonic::transport::Server::builder()
            .add_service(AccessServiceServer::new(services.clone()))
            .add_service(AuditServiceServer::new(services));
        let mut tasks = JoinSet::new();
        tasks.spawn(async { router.serve_with_incoming(ReceiverStream::new(incoming)).await.unwrap() });
        let hang_up = Arc::new(Notify::new());
        let closing = Arc::clone(&hang_up);
        tasks.spawn(async move {
            let mut relays = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = tls.accept(stream).await else { continue };
                let (mut ours, theirs) = UnixStream::pair().unwrap();
                accepted.send(Ok::<_, std::io::Error>(theirs)).await.unwrap();
                let closed = Arc::clone(&closing).notified_owned();
                relays.spawn(async move {
                    tokio::select! {
                        _ = tokio::io::copy_bidirectional(&mut stream, &mut ours) => {}
                        () = closed => {}
                    }
                });
            }
        });
        Self { token, limited, hang_up, home: tempfile::tempdir().unwrap(), _tasks: tasks }
    }

    async fn blixard(&self, words: &str) -> Run {
        self.with_variable(Some(self.token.to_string()), words).await
    }

    /// Runs `blixard` with `BLIXARD_TOKEN` set to `variable`, and the cluster's token on standard input.
    async fn with_variable(&self, variable: Option<String>, words: &str) -> Run {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut environment = environment(&mut out, &mut err);
        environment.input = Box::new(std::io::Cursor::new(format!("\u{feff}\"{}\"\r\n", self.token)));
        environment.remote_access.contexts = ContextsFile(Some(self.home.path().join("contexts.json")));
        environment.remote_access.token = variable.map(OsString::from);
        let words = ["blixard"].into_iter().chain(words.split_whitespace());
        let code = run(words.map(OsString::from), environment).await;
        let ran = Run { code, out: String::from_utf8(out).unwrap(), err: String::from_utf8(err).unwrap() };
        assert!(!ran.to_string().contains("BwcHBwcH"), "the output contains the token's secret: {ran}");
        ran
    }
}

#[tokio::test]
async fn token_context_connects_over_tls() {
    let cluster = Cluster::start().await;
    for words in ["context add prod --token-file -", "context add prod --token-file -", "context use prod"] {
        assert_eq!(cluster.with_variable(None, words).await.code, 0, "{words}");
    }
    assert_eq!(cluster.with_variable(None, "whoami").await.out, "ci: deployer in shop\n");
    let url = format!("tls://{}", cluster.token.addresses[0]);
    assert_eq!(cluster.with_variable(None, "context list --json").await.json()["contexts"][1]["url"], url);
    assert_eq!(cluster.with_variable(None, "context add prod ssh://alpha").await.code, 6);
}

#[tokio::test]
async fn rotating_the_api_key_lists_tokens_and_needs_confirmation() {
    let cluster = Cluster::start().await;
    let ran = cluster.blixard("cluster rotate-api-key").await;
    assert!(ran.out.starts_with("would rotate the API's key and revoke 1 token\n"), "{ran}");
    assert!(ran.code == 6 && ran.out.contains("3f9a") && ran.err.contains("--confirm"), "{ran}");
    let rotated = cluster.blixard("cluster rotate-api-key --confirm --json").await.json();
    assert_eq!([&rotated["tokens"][0]["id"], &rotated["tokens"][0]["status"]], ["confirmed", "revoked"]);
}

#[tokio::test]
async fn options_override_the_variable() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.blixard("whoami -q").await.out, "ci\n");
    assert_eq!(cluster.blixard("whoami --socket /nonexistent").await.code, 3);
    assert_eq!(cluster.blixard("whoami --context lab").await.code, 5);
    assert_eq!(cluster.blixard("context list --json").await.json()["contexts"][1]["name"], "BLIXARD_TOKEN");
}

#[tokio::test]
async fn unusable_tokens_have_clear_errors() {
    let cluster = Cluster::start().await;
    let foreign = AccessToken { pin: ApiTls::new([2; 32]).unwrap().pin(), ..cluster.token.clone() };
    let unknown = AccessToken { secret: TokenSecret([8; 32]), ..cluster.token.clone() };
    for (token, code, expected) in [
        (" \n".to_owned(), 2, "BLIXARD_TOKEN is set but empty"),
        (cluster.token.to_string()[..60].to_owned(), 4, "is incomplete"),
        (foreign.to_string(), 4, "belongs to another cluster"),
        (unknown.to_string(), 4, "the token is unknown"),
    ] {
        let ran = cluster.with_variable(Some(token), "whoami").await;
        assert!(ran.code == code && ran.err.contains(expected), "{ran}");
    }
}

#[tokio::test]
async fn misplaced_token_is_not_echoed() {
    let cluster = Cluster::start().await;
    for words in [
        "context add prod",
        "context add prod --token-file",
        "token revoke",
        "token renew",
        "whoami",
        "--json vm show",
    ] {
        assert_eq!(cluster.blixard(&format!("{words} {}", cluster.token)).await.code, 2, "{words}");
    }
}

#[tokio::test]
async fn joining_by_token_is_refused() {
    let ran = Cluster::start().await.blixard("cluster join -").await;
    assert!(ran.code == 2 && ran.err.contains("on the machine that joins"), "{ran}");
}

#[tokio::test]
async fn rate_limit_of_first_call_exits_with_3() {
    let cluster = Cluster::start().await;
    cluster.limited.store(1, Ordering::Relaxed);
    assert_eq!(cluster.blixard("whoami").await.code, 3);
}

#[tokio::test]
async fn later_calls_wait_out_the_rate_limit() {
    let cluster = Cluster::start().await;
    let target = Target::Api(Box::new(Api { context: None, token: cluster.token.clone() }));
    let mut client = AccessServiceClient::new(connect(&target).await.unwrap());
    client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
    cluster.limited.store(2, Ordering::Relaxed);
    let id = "x".repeat(300_000);
    let revoked = client.revoke_token(v1::RevokeApiTokenRequest { id: id.clone() }).await.unwrap();
    assert!(revoked.into_inner().id == id, "the request was not repeated in full");
}

#[tokio::test]
async fn channel_reconnects_for_later_calls() {
    let cluster = Cluster::start().await;
    let target = Target::Api(Box::new(Api { context: None, token: cluster.token.clone() }));
    let mut client = AccessServiceClient::new(connect(&target).await.unwrap());
    client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
    cluster.hang_up.notify_waiters();
    // This call fails if it is sent before the client notices the closed connection.
    let _ = client.who_am_i(v1::WhoAmIRequest::default()).await;
    client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
}

#[tokio::test]
async fn token_commands_show_secret_only_once() {
    let cluster = Cluster::start().await;
    insta::assert_snapshot!(cluster.blixard("token create ci --expires 1d").await, @"
    blx1.new
    --- stderr
    created token 3f9a for ci; it expires at 2025-11-25T00:00:00Z
    --- exit 0
    ");
    insta::assert_snapshot!(cluster.blixard("token list").await, @"
    ID     USER   STATUS    EXPIRES                LAST USED   NOTE
    3f9a   ci     valid     2025-11-24T00:00:01Z   -           a job
    77c0   ci     expired   2025-11-24T00:00:00Z   -           a job
    --- exit 0
    ");
    assert_eq!(cluster.blixard("token create ci --json").await.json()["token"], "blx1.new");
    assert_eq!(cluster.blixard("token revoke 3f9a --json").await.json()["status"], "revoked");
}

#[tokio::test]
async fn tenant_list_shows_use_against_quota() {
    let cluster = Cluster::start().await;
    insta::assert_snapshot!(cluster.blixard("tenant list").await, @"
    TENANT   VMS       VCPUS   MEMORY                 DISK
    shop     2 of 10   3       512.0 MiB of 4.0 GiB   0 B of 0 B
    --- exit 0
    ");
    let listed = cluster.blixard("tenant list --json").await.json();
    assert_eq!(listed["tenants"][0]["vcpus"], json!({ "used": 3, "quota": null }));
}

#[tokio::test]
async fn audit_passes_filters_and_sanitizes_text() {
    let cluster = Cluster::start().await;
    insta::assert_snapshot!(cluster.blixard("audit --since 1h --user bob --tenant shop -n 1").await, @"
    TIME                   USER   ACTION    OBJECT     RESULT    REASON
    2025-11-23T23:00:00Z   bob    vm stop   shop/web   refused   needs operator
    --- stderr
    showing the newest 1 call; raise `--limit` to see more
    --- exit 0
    ");
}
