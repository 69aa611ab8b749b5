//! Calls every RPC on a daemon's TLS listener as callers who must be refused, and then as a caller who may call it.
//!
//! The scenario `every_rpc` runs this as root on a single-node cluster that has the VM, volume and secret named in
//! [`expected`]. This program applies the policy and creates the tokens through the daemon's socket.

mod expected;
mod raw;

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use blixard_api::v1;
use blixard_api::v1::access_service_client::AccessServiceClient;
use blixard_api::v1::secret_service_client::SecretServiceClient;
use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::volume_service_client::VolumeServiceClient;
use blixard_pki::{AccessToken, TokenSecret};
use clap::Args;
use prost::Message as _;
use serde_json::json;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::api_client::{Bearer, bearer, connect};
use expected::{Case, Level, Objects, Scope, TENANT, VM};
use raw::Response;

const SOCKET: &str = "unix:///run/blixard/blixardd.sock";
const ADDRESS: &str = "127.0.0.1:7443";
const HOUR_MS: u64 = 3_600_000;
/// Parts of the names of the tenant's objects and users.
const PRIVATE_WORDS: [&str; 3] = [TENANT, "checkout", "payment-key"];

/// Each user with their level in `shop`, and their highest level in any tenant. A user whose second level is higher
/// passes the middleware, so that only the handler's check refuses them.
const USERS: [(&str, Level, Level); 8] = [
    ("idle", Level::AnyToken, Level::AnyToken),
    ("blog-deployer", Level::AnyToken, Level::Deployer),
    ("shop-viewer", Level::Viewer, Level::Viewer),
    ("shop-operator", Level::Operator, Level::Operator),
    ("shop-deployer", Level::Deployer, Level::Deployer),
    ("mixed-viewer", Level::Viewer, Level::Deployer),
    ("mixed-operator", Level::Operator, Level::Deployer),
    ("boss", Level::Admin, Level::Admin),
];

fn policy() -> String {
    let users = json!({
        "idle": {},
        "blog-deployer": { "roles": { "blog": "deployer" } },
        "shop-viewer": { "roles": { "shop": "viewer" } },
        "shop-operator": { "roles": { "shop": "operator" } },
        "shop-deployer": { "roles": { "shop": "deployer" } },
        "mixed-viewer": { "roles": { "shop": "viewer", "blog": "deployer" } },
        "mixed-operator": { "roles": { "shop": "operator", "blog": "deployer" } },
        "boss": { "admin": true },
    });
    json!({ "tenants": { "shop": {}, "blog": {} }, "users": users }).to_string()
}

#[derive(Args)]
pub(crate) struct Arguments {
    /// The store path of the flake that defines the tenant's VM
    flake: String,
    /// The NAR hash of that path
    nar_hash: String,
}

struct Caller {
    name: &'static str,
    bearer: Bearer,
    in_shop: Level,
    anywhere: Level,
}

/// The correct response to a caller who has no right to the case's object.
#[derive(Debug, Clone, Copy)]
enum Refusal {
    /// One of these errors, and no data.
    Error(&'static [Code]),
    /// One of these results, and nothing about the tenant.
    Filtered(&'static [Code]),
}

impl Caller {
    /// Returns `None` if this caller may make the call.
    fn refusal(&self, case: &Case) -> Option<Refusal> {
        const DENIED: Refusal = Refusal::Error(&[Code::PermissionDenied]);
        let outsider = self.in_shop < Level::Viewer;
        match case.scope {
            _ if case.level == Level::NoToken => None,
            _ if self.anywhere == Level::NoToken => Some(Refusal::Error(&[Code::Unauthenticated])),
            _ if self.anywhere < case.level => Some(DENIED),
            Scope::Missing | Scope::Unknown => None,
            Scope::Object => (self.in_shop < case.level).then_some(DENIED),
            Scope::Token => (self.in_shop != Level::Admin && self.name != "shop-viewer")
                .then_some(Refusal::Error(&[Code::PermissionDenied, Code::NotFound])),
            Scope::Cluster | Scope::List => outsider.then_some(Refusal::Filtered(&[Code::Ok])),
            Scope::FilteredList => outsider.then_some(Refusal::Filtered(&[Code::Ok, Code::PermissionDenied])),
        }
    }
}

impl Refusal {
    fn matches(self, response: &Response) -> bool {
        let code = response.status.code();
        match self {
            Self::Error(codes) => codes.contains(&code),
            Self::Filtered(codes) => {
                codes.contains(&code)
                    && (code != Code::Ok || !PRIVATE_WORDS.iter().any(|word| response.mentions(word)))
            }
        }
    }
}

/// Checks that the cases cover exactly the RPCs in the descriptors.
fn check_complete(cases: &[Case]) -> anyhow::Result<usize> {
    let mut described = BTreeSet::new();
    for file in prost_types::FileDescriptorSet::decode(blixard_api::DESCRIPTORS)?.file {
        for service in &file.service {
            let prefix = format!("/{}.{}", file.package(), service.name());
            described.extend(service.method.iter().map(|method| format!("{prefix}/{}", method.name())));
        }
    }
    let paths = cases.iter().map(|case| case.path.clone());
    let listed: BTreeSet<String> =
        paths.filter(|path| path.starts_with("/blixard.") && !path.ends_with("/Missing")).collect();
    let different: Vec<_> = described.symmetric_difference(&listed).collect();
    ensure!(different.is_empty(), "every_rpc/expected.rs and the .proto files differ in {different:?}");
    Ok(described.len())
}

pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let rpcs = check_complete(&expected::cases(&Objects::default()))?;
    let local = Endpoint::from_static(SOCKET).connect().await.context("cannot connect to the daemon")?;
    let apply = v1::ApplyPolicyRequest { policy: policy(), ..Default::default() };
    AccessServiceClient::new(local.clone()).apply_policy(apply).await.context("cannot apply the policy")?;
    let callers = callers(&local).await?;
    let (spare, token) = create_token(&local, "shop-viewer", HOUR_MS).await?;
    let Arguments { flake: path, nar_hash } = arguments;
    let flake = v1::FlakeSource {
        id: "git+https://example.org/machines".to_owned(),
        path,
        nar_hash,
        ..Default::default()
    };
    let cases = expected::cases(&Objects { flake, token, policy: policy() });
    let channel = connect(&spare).await?;

    let before = tenant_state(&local).await?;
    let mut failures = Vec::new();
    let mut refusals = 0;
    for case in &cases {
        for (caller, refusal) in callers.iter().filter_map(|caller| Some((caller, caller.refusal(case)?))) {
            refusals += 1;
            let response = raw::call(&channel, &caller.bearer, &case.path, &case.request).await;
            if !refusal.matches(&response) {
                failures.push(describe(case, caller, &format!("{refusal:?}"), &response));
            }
        }
    }
    let after = tenant_state(&local).await?;
    if before != after {
        failures.push(format!("refused calls changed the tenant from {before} to {after}"));
    }

    for case in cases.iter().filter(|case| case.level != Level::Daemon) {
        let caller =
            callers.iter().find(|caller| caller.refusal(case).is_none()).context("no caller is allowed")?;
        let response = raw::call(&channel, &caller.bearer, &case.path, &case.request).await;
        // Otherwise the other tenant's empty list would prove nothing.
        let lists_nothing =
            matches!(case.scope, Scope::List | Scope::FilteredList) && !response.mentions(TENANT);
        if response.status.code() != case.allowed || lists_nothing {
            failures.push(describe(case, caller, &format!("{:?}", case.allowed), &response));
        }
    }
    ensure!(failures.is_empty(), "{} wrong responses:\n{}", failures.len(), failures.join("\n"));
    println!("{rpcs} RPCs; {refusals} calls were refused or filtered");
    Ok(())
}

fn describe(case: &Case, caller: &Caller, expected: &str, response: &Response) -> String {
    let (code, message) = (response.status.code(), response.status.message());
    let text = String::from_utf8_lossy(&response.bytes).replace(char::is_control, " ");
    format!("{} as {}: expected {expected}, got {code:?} {message:?} {text:.400}", case.path, caller.name)
}

/// Returns all callers, from the weakest to the strongest. The invalid tokens belong to an admin.
async fn callers(local: &Channel) -> anyhow::Result<Vec<Caller>> {
    let (expired, _) = create_token(local, "boss", 1).await?;
    let (revoked, id) = create_token(local, "boss", HOUR_MS).await?;
    AccessServiceClient::new(local.clone()).revoke_token(v1::RevokeApiTokenRequest { id }).await?;
    let unknown =
        AccessToken { secret: TokenSecret([1; 32]), pin: revoked.pin, addresses: revoked.addresses.clone() };
    let invalid = [
        ("no token", None),
        ("an expired token", bearer(&expired)?),
        ("a revoked token", bearer(&revoked)?),
        ("an unknown token", bearer(&unknown)?),
    ];
    let anonymous =
        |(name, bearer)| Caller { name, bearer, in_shop: Level::NoToken, anywhere: Level::NoToken };
    let mut callers = Vec::from(invalid.map(anonymous));
    for (name, in_shop, anywhere) in USERS {
        let (token, _) = create_token(local, name, HOUR_MS).await?;
        callers.push(Caller { name, bearer: bearer(&token)?, in_shop, anywhere });
    }
    Ok(callers)
}

/// Returns the token and its ID.
async fn create_token(local: &Channel, user: &str, ttl_ms: u64) -> anyhow::Result<(AccessToken, String)> {
    let (note, addresses) = (String::new(), vec![ADDRESS.to_owned()]);
    let request = v1::CreateApiTokenRequest { user: user.to_owned(), ttl_ms, note, addresses };
    let created = AccessServiceClient::new(local.clone()).create_token(request).await;
    let created = created.with_context(|| format!("cannot create a token for {user}"))?.into_inner();
    Ok((created.token.parse()?, created.info.context("the token has no ID")?.id))
}

/// Describes everything that the cases could change.
async fn tenant_state(local: &Channel) -> anyhow::Result<String> {
    let vm = v1::GetVmRequest { vm: VM.to_owned(), stale: false };
    let v1::Vm { epoch, generation, wishes, source, status, .. } =
        VmServiceClient::new(local.clone()).get(vm).await?.into_inner();
    let secrets =
        SecretServiceClient::new(local.clone()).list(v1::ListSecretsRequest::default()).await?.into_inner();
    let volumes = VolumeServiceClient::new(local.clone())
        .list(v1::ListVolumesRequest::default())
        .await?
        .into_inner()
        .volumes;
    let tokens =
        AccessServiceClient::new(local.clone()).list_tokens(v1::ListApiTokensRequest {}).await?.into_inner();
    // A refused call counts as a use of its token.
    let tokens: Vec<_> = tokens.tokens.into_iter().map(|token| (token.id, token.expires_ms)).collect();
    Ok(format!("{:?}", (epoch, generation, wishes, source, status, secrets, volumes, tokens)))
}
