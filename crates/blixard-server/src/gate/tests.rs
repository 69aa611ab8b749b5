//! Tests of the gate in front of real services.

mod connection;

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use blixard_api::v1::access_service_client::AccessServiceClient;
use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::watch_response::Answer;
use blixard_api::v1::{GetVmRequest, ListVmsRequest, WatchRequest, WhoAmIRequest};
use blixard_convert::principal::PRINCIPAL;
use blixard_core::access::methods::METHODS;
use blixard_core::access::state::{API_TOKEN_USE_INTERVAL_MS, Grants, Policy, RateLimit, TenantRole};
use blixard_core::model::command::{AccessCommand, Command};
use blixard_model::definition::Definition;
use blixard_model::{NodeId, Sha256Hash};
use blixard_pki::{AccessToken, KeyPin, TokenSecret};
use prost::Message as _;
use tonic::transport::Channel;

use super::*;
use crate::CallingNode;
use crate::fencing::leader::tests::bench::{Bench, HOST, settle};
use crate::roots::BuildsInFlight;
use crate::tests::{NoHosts, grants};

const POLICY: &str = r#"{
    "tenants": { "shop": {}, "bank": {} },
    "users": {
        "alice": { "roles": { "shop": "viewer" } },
        "bob": { "admin": true, "logins": ["bob", "root@n3"] }
    },
    "rateLimit": { "perSecond": 1, "burst": 5 }
}"#;

fn apply(bench: &Bench, policy: &str) {
    let policy = Box::new(Policy::parse(policy).unwrap());
    bench.log.append(Command::Access(AccessCommand::ApplyPolicy { policy }));
}

/// A cluster with the VMs `shop/web` and `bank/db`, and a token of `alice`.
fn cluster() -> (Bench, AccessToken) {
    let bench = Bench::elected(None);
    for (vm, tenant) in [("shop/web", "shop"), ("bank/db", "bank")] {
        bench.deployed_with(vm, Definition { tenant: tenant.parse().unwrap(), ..Definition::minimal(1, 64) });
    }
    apply(&bench, POLICY);
    let pin = KeyPin::of(Sha256Hash([1; 32]));
    let addresses = vec!["n1:7443".parse().unwrap()];
    let token = AccessToken { secret: TokenSecret([7; 32]), pin, addresses };
    let hash = token.hash();
    let user = "alice".parse().unwrap();
    let create = AccessCommand::CreateToken { hash, user, ttl_ms: 86_400_000, note: String::new() };
    bench.log.append(Command::Access(create));
    (bench, token)
}

fn guarded(bench: &Bench, listener: Listener) -> Guarded {
    let services = crate::services(&bench.server, BuildsInFlight::default(), Arc::new(NoHosts));
    let routes = Routes::new(services.vm).add_service(services.cluster).add_service(services.access);
    Gate::new(bench.server.clone()).guard(listener, routes)
}

fn with_token<T>(token: &AccessToken, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

#[test]
fn permission_table_lists_exactly_the_methods_of_the_api() {
    let files = prost_types::FileDescriptorSet::decode(blixard_api::DESCRIPTORS).unwrap().file;
    let services = files.iter().flat_map(|file| &file.service);
    let described: BTreeSet<String> = services
        .flat_map(|service| {
            service.method.iter().map(|method| format!("/blixard.v1.{}/{}", service.name(), method.name()))
        })
        .collect();
    let listed =
        METHODS.iter().map(|method| method.path.to_owned()).filter(|path| !path.starts_with("/grpc."));
    assert_eq!(listed.collect::<BTreeSet<_>>(), described);
}

#[tokio::test(start_paused = true)]
async fn method_missing_from_the_table_does_not_reach_its_handler() {
    let (bench, _) = cluster();
    let everything = tower::service_fn(|_| async { Ok::<_, !>(Status::ok("").into_http::<Body>()) });
    let routes = Routes::from(Routes::default().into_axum_router().fallback_service(everything));
    let mut request = Request::builder().uri("/blixard.v1.VmService/New").body(Body::empty()).unwrap();
    request.extensions_mut().insert(LocalUser(0));
    let Ok(response) = Gate::new(bench.server.clone()).guard(Listener::Socket, routes).oneshot(request).await;
    assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), Code::Unimplemented);
}

#[tokio::test(start_paused = true)]
async fn user_sees_only_own_tenant() {
    let (bench, token) = cluster();
    let mut client = VmServiceClient::new(guarded(&bench, Listener::Api));
    let list = client.list(with_token(&token, ListVmsRequest { stale: true, ..ListVmsRequest::default() }));
    let vms = list.await.unwrap().into_inner().vms;
    assert_eq!(vms.iter().map(|vm| &vm.vm).collect::<Vec<_>>(), ["shop/web"]);
    let mut errors = BTreeSet::new();
    for vm in ["bank/db", "bank/none"] {
        let request = GetVmRequest { vm: vm.to_owned(), stale: true };
        let status = client.get(with_token(&token, request)).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        errors.insert(status.message().to_owned());
    }
    assert_eq!(errors.len(), 1, "the error reveals whether the VM exists: {errors:?}");
}

#[tokio::test(start_paused = true)]
async fn token_use_is_proposed_once_per_interval() {
    let (bench, token) = cluster();
    let mut client = AccessServiceClient::new(guarded(&bench, Listener::Api));
    let mut proposals_after_calls = async || {
        for _ in 0..3 {
            // The later calls exceed the rate limit, and count too.
            let _ = client.who_am_i(with_token(&token, WhoAmIRequest::default())).await;
        }
        settle().await;
        bench.elsewhere.commands()
    };
    let used = Command::Access(AccessCommand::RecordTokenUse { hash: token.hash() });
    assert_eq!(proposals_after_calls().await, std::slice::from_ref(&used));
    // The first proposal was not applied here.
    tokio::time::advance(token_use::RETRY_DELAY).await;
    assert_eq!(proposals_after_calls().await.len(), 2);
    bench.server.proposer_here().submit(used).await.unwrap();
    tokio::time::advance(Duration::from_millis(API_TOKEN_USE_INTERVAL_MS - 1000)).await;
    assert_eq!(proposals_after_calls().await.len(), 2);
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(proposals_after_calls().await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn only_a_server_may_claim_a_user_name() {
    let (bench, _) = cluster();
    let mut client = AccessServiceClient::new(guarded(&bench, Listener::Nodes));
    for (node, principal, login, expected) in [
        (1, "user:bob", "", Ok(("bob", true))),
        (HOST, "user:bob", "", Err(Code::PermissionDenied)),
        (HOST, "3/0", "root", Ok(("bob", true))),
        // A login without a node counts only on servers.
        (HOST, "3/1000", "bob", Ok(("uid 1000 on n3", false))),
        (2, "2/0", "root", Ok(("root on n2", false))),
    ] {
        let mut request = tonic::Request::new(WhoAmIRequest::default());
        request.extensions_mut().insert(CallingNode(NodeId(node)));
        request.metadata_mut().insert(PRINCIPAL, principal.parse().unwrap());
        request.metadata_mut().insert(LOGIN, login.parse().unwrap());
        let response = client.who_am_i(request).await.map(tonic::Response::into_inner);
        let seen = response.as_ref().map(|me| (me.name.as_str(), me.admin)).map_err(Status::code);
        assert_eq!(seen, expected, "{principal} {login}");
    }
}

#[tokio::test(start_paused = true)]
async fn rate_limit_is_per_user_and_spares_root() {
    let (bench, _) = cluster();
    let mut client = AccessServiceClient::new(guarded(&bench, Listener::Socket));
    let mut call = async |uid, login: &str| {
        let mut request = tonic::Request::new(WhoAmIRequest::default());
        request.extensions_mut().insert(LocalUser(uid));
        request.extensions_mut().insert(LocalLogin(login.to_owned()));
        client.who_am_i(request).await.err()
    };
    let mut refusal = None;
    for number in 0..100 {
        refusal = refusal.or(call(1000, "alice").await);
        assert!(number >= 5 || refusal.is_none(), "refused within the burst");
        assert!(call(0, "root").await.is_none());
    }
    let refusal = refusal.unwrap();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    let wait_ms: u64 = refusal.metadata().get("retry-after-ms").unwrap().to_str().unwrap().parse().unwrap();
    assert!((1..=1000).contains(&wait_ms), "{wait_ms}");
    assert!(call(1001, "bob").await.is_none());
}

#[test]
fn refusals_of_a_flood_are_counted_instead_of_audited() {
    let limits = Limits::default();
    let account = Account::Address(None);
    limits.charge(account, RateLimit { per_second: NonZeroU32::MIN, burst: NonZeroU32::MIN }).unwrap();
    let audited = (0..10_000).filter_map(|_| limits.may_audit_refusal(account)).count();
    assert!((100..1000).contains(&audited), "{audited}");
}

/// Watches the events as `alice`, takes her access away, and returns the events' VMs and the stream's error.
async fn watch_until(lose_access: impl FnOnce(&Bench, &AccessToken)) -> (BTreeSet<String>, Code) {
    let (bench, token) = cluster();
    let mut client = ClusterServiceClient::new(guarded(&bench, Listener::Api));
    let request = WatchRequest { after_revision: Some(0), ..WatchRequest::default() };
    let mut events = client.watch(with_token(&token, request)).await.unwrap().into_inner();
    let mut vms = BTreeSet::new();
    while let Some(Answer::Event(event)) = events.message().await.unwrap().unwrap().answer {
        assert!(event.node.is_some() || !event.vm.is_empty(), "{event:?}");
        vms.extend((!event.vm.is_empty()).then_some(event.vm));
    }
    lose_access(&bench, &token);
    let closed = async {
        loop {
            if let Some(status) = events.message().await.map(Option::unwrap).err() {
                return status.code();
            }
        }
    };
    (vms, tokio::time::timeout(Duration::from_secs(1), closed).await.unwrap())
}

#[tokio::test(start_paused = true)]
async fn revoking_a_token_closes_its_stream() {
    let revoke = |bench: &Bench, token: &AccessToken| {
        bench.log.append(Command::Access(AccessCommand::RevokeToken { hash: token.hash() }));
    };
    assert_eq!(watch_until(revoke).await, (["shop/web".to_owned()].into(), Code::Unauthenticated));
}

#[tokio::test(start_paused = true)]
async fn removing_a_role_closes_its_streams() {
    let change = |bench: &Bench, _: &AccessToken| {
        apply(bench, &POLICY.replace(r#""shop": "viewer""#, r#""bank": "viewer""#));
    };
    assert_eq!(watch_until(change).await.1, Code::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn texts_name_only_the_callers_tenants() {
    let (bench, _) = cluster();
    let grants = grants("shop", TenantRole::Viewer);
    let text = "shop/web: port 80/tcp is held by bank/db (ü bank/db/data), see /nix/store.";
    let redact =
        |grants| bench.server.state.read(|state| blixard_core::access::redact::redact(state, grants, text));
    assert_eq!(
        redact(&grants),
        "shop/web: port 80/tcp is held by (another tenant) (ü (another tenant)), see /nix/store."
    );
    assert_eq!(redact(&Grants::admin()), text);
}

#[derive(Default)]
struct Observations(parking_lot::Mutex<Vec<String>>);

impl CallObserver for Observations {
    fn responded(&self, method: &'static Method, _: Duration) {
        self.0.lock().push(format!("{} responded", method.action));
    }

    fn finished(&self, method: &'static Method, code: Code) {
        self.0.lock().push(format!("{} {code:?}", method.action));
    }

    fn rate_limited(&self) {
        self.0.lock().push("rate limited".to_owned());
    }
}

#[tokio::test(start_paused = true)]
async fn observer_gets_one_result_per_call() {
    let (bench, token) = cluster();
    let observations = Arc::new(Observations::default());
    let seen = || std::mem::take(&mut *observations.0.lock());
    let mut guarded = guarded(&bench, Listener::Api);
    guarded.gate = guarded.gate.with_observer(observations.clone());
    let mut client = VmServiceClient::new(guarded.clone());
    let get = |vm: &str| GetVmRequest { vm: vm.to_owned(), stale: true };

    client.get(with_token(&token, get("shop/web"))).await.unwrap();
    assert_eq!(seen(), ["vm show responded", "vm show Ok"]);
    client.get(with_token(&token, get("bank/db"))).await.unwrap_err();
    assert_eq!(seen(), ["vm show responded", "vm show PermissionDenied"]);
    client.get(get("shop/web")).await.unwrap_err();
    assert_eq!(seen(), ["vm show Unauthenticated"]);

    let watch = WatchRequest { after_revision: Some(0), ..WatchRequest::default() };
    let events = ClusterServiceClient::new(guarded).watch(with_token(&token, watch)).await.unwrap();
    assert_eq!(seen(), ["events responded"]);
    drop(events);
    assert_eq!(seen(), ["events Cancelled"]);

    while client.get(with_token(&token, get("shop/web"))).await.is_ok() {
        seen();
    }
    assert_eq!(seen(), ["rate limited", "vm show ResourceExhausted"]);
}
