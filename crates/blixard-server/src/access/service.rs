//! `AccessService`: the policy, tenants' quotas, users, and API tokens.

mod tokens;

use std::collections::BTreeMap;

use blixard_api::hint::with_hint;
use blixard_api::v1::access_service_server::AccessService;
use blixard_api::v1::apply_policy_request::Commit;
use blixard_api::v1::{
    ApiToken, ApplyPolicyRequest, ApplyPolicyResponse, CreateApiTokenRequest, CreateApiTokenResponse,
    ListApiTokensRequest, ListApiTokensResponse, ListTenantsRequest, ListTenantsResponse, ListUsersRequest,
    ListUsersResponse, QuotaUse, RenewApiTokenRequest, RevokeApiTokenRequest, RotateApiKeyRequest,
    RotateApiKeyResponse, TenantUse, User, WhoAmIRequest, WhoAmIResponse,
};
use blixard_core::access::changes::{policy_changes, policy_warnings};
use blixard_core::access::methods;
use blixard_core::access::state::{Policy, UserName};
use blixard_core::deploy::older_commit;
use blixard_core::model::command::{AccessCommand, Command, SecretCommand};
use blixard_core::model::{ClusterState, Feature, FlakeCommit, NamedFlake, Principal};
use blixard_core::schedule::cron::DueTimes;
use blixard_model::NodeAddress;
use tonic::{Request, Response, Status};

use crate::cluster::service::require_root_or_admin;
use crate::service::Reply;
use crate::status::upgrade;
use crate::{Caller, Server};

#[derive(Clone)]
pub struct AccessApi {
    pub(crate) server: Server,
    /// The address of this server's TLS listener.
    pub(crate) listen: Option<NodeAddress>,
}

/// An outdated clone would undo a colleague's changes of the policy.
fn check_commit(
    state: &ClusterState,
    Commit { flake_name, rev, time, rev_count }: Commit,
) -> Result<(), Status> {
    let Ok(name) = flake_name.parse() else { return Ok(()) };
    let flake = NamedFlake { name, commit: Some(FlakeCommit { rev, time, count: rev_count }) };
    let Some(older) = older_commit::find(&flake, state.vms.values().filter_map(|vm| vm.named.as_ref()))
    else {
        return Ok(());
    };
    let hint = "nothing was applied; run `git pull`, or pass `--allow-older` to go back to this commit";
    Err(with_hint(Status::failed_precondition(older.to_string()), hint))
}

#[tonic::async_trait]
impl AccessService for AccessApi {
    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Reply<WhoAmIResponse> {
        let caller = self.server.caller(&request)?;
        let name = self.server.state.read(|state| caller.principal().map(|by| by.named(state)));
        let roles = caller.grants().roles.iter().map(|(tenant, role)| (tenant.to_string(), role.to_string()));
        let permitted = request.get_ref().lists_permissions.then(|| methods::permitted(caller.grants()));
        let permission =
            |(method, tenants): (&str, _)| blixard_api::v1::Permission { method: method.to_owned(), tenants };
        Ok(Response::new(WhoAmIResponse {
            permissions: permitted.into_iter().flatten().map(permission).collect(),
            name: name.unwrap_or_default(),
            admin: caller.grants().admin,
            roles: roles.collect(),
            machine_version: self.server.state.read(|state| state.machine_version.0),
        }))
    }

    async fn apply_policy(&self, request: Request<ApplyPolicyRequest>) -> Reply<ApplyPolicyResponse> {
        let server = &self.server;
        let (request, caller) = server.called(request)?;
        caller.audit_unless(request.dry_run);
        caller.audit_object("policy");
        self.server.require_trusted_node(&caller, "apply a policy")?;
        let id = server.request_id(&request.request_id)?;
        let has_default = server.state.read(|state| state.require_everywhere(Feature::PrivateEgress).is_ok());
        let parse = if has_default { Policy::parse_declared } else { Policy::parse };
        let policy = parse(&request.policy).map_err(|error| Status::invalid_argument(error.to_string()))?;
        for (key, _, repository) in policy.backups().all() {
            if let Some(schedule) = &repository.check.schedule {
                let checked = DueTimes::check(schedule, server.clock.wall());
                checked.map_err(|error| {
                    Status::invalid_argument(format!("blixard.cluster.{key}.check.{error}"))
                })?;
            }
        }
        if let Some(backup) = &policy.backup {
            let checked = DueTimes::check(&backup.schedule, server.clock.wall());
            checked.map_err(|error| Status::invalid_argument(format!("blixard.cluster.backup.{error}")))?;
        }
        server.linearize().await?;
        if let Some(commit) = request.commit {
            server.state.read(|state| check_commit(state, commit))?;
        }
        if !policy.ingress.plain_http.is_empty() {
            server.state.read(|state| state.require(Feature::PlainHttp)).map_err(|error| upgrade(&error))?;
        }
        let (is_current, response) = server.state.read(|state| {
            let changes = policy_changes(state, &policy);
            let warnings = policy_warnings(state, &policy);
            (state.has_policy(&policy), ApplyPolicyResponse { changes, warnings })
        });
        caller.describe("cluster apply", &response.changes.join(", "));
        if !request.dry_run && !is_current {
            let command = Command::Access(AccessCommand::ApplyPolicy { policy: Box::new(policy) });
            server.ask_for(id, caller.principal(), command).await?;
        }
        Ok(Response::new(response))
    }

    async fn list_tenants(&self, request: Request<ListTenantsRequest>) -> Reply<ListTenantsResponse> {
        let (ListTenantsRequest { stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        Ok(Response::new(ListTenantsResponse {
            tenants: self.server.state.read(|state| tenants(state, &caller)),
        }))
    }

    async fn create_token(&self, request: Request<CreateApiTokenRequest>) -> Reply<CreateApiTokenResponse> {
        let (request, caller) = self.server.called(request)?;
        self.make_token(request, &caller).await.map(Response::new)
    }

    async fn list_tokens(&self, request: Request<ListApiTokensRequest>) -> Reply<ListApiTokensResponse> {
        let caller = self.server.caller(&request)?;
        self.server.linearize().await?;
        Ok(Response::new(ListApiTokensResponse {
            tokens: self.server.state.read(|state| tokens::list(state, &caller)),
        }))
    }

    async fn revoke_token(&self, request: Request<RevokeApiTokenRequest>) -> Reply<ApiToken> {
        let (request, caller) = self.server.called(request)?;
        self.revoke(&request.id, &caller).await.map(Response::new)
    }

    async fn renew_token(&self, request: Request<RenewApiTokenRequest>) -> Reply<ApiToken> {
        let (request, caller) = self.server.called(request)?;
        self.renew(request, &caller).await.map(Response::new)
    }

    async fn list_users(&self, request: Request<ListUsersRequest>) -> Reply<ListUsersResponse> {
        let (ListUsersRequest { stale }, caller) = self.server.called(request)?;
        self.server.linearize_unless(stale).await?;
        Ok(Response::new(ListUsersResponse { users: self.server.state.read(|state| users(state, &caller)) }))
    }

    async fn rotate_api_key(&self, request: Request<RotateApiKeyRequest>) -> Reply<RotateApiKeyResponse> {
        let server = &self.server;
        require_root_or_admin(request.extensions(), "the API's key", "rotate-api-key")?;
        let (request, caller) = server.called(request)?;
        caller.audit_unless(!request.confirm);
        caller.audit_object("API key");
        let request_id = server.request_id(&request.request_id)?;
        server.check_key_rotation().await?;
        let fingerprint = if request.confirm { Some(server.prepare_rotation().await?) } else { None };
        let tokens = server.state.read(|state| tokens::list(state, &caller));
        if let Some(fingerprint) = fingerprint {
            let command = Command::Secret(SecretCommand::RotateApiKey { fingerprint });
            server.ask_for(request_id, caller.principal(), command).await?;
        }
        Ok(Response::new(RotateApiKeyResponse { tokens }))
    }
}

/// All users for an admin, and otherwise the caller.
fn users(state: &ClusterState, caller: &Caller) -> Vec<User> {
    let mut owned = BTreeMap::<String, Vec<ApiToken>>::new();
    for token in tokens::list(state, caller) {
        owned.entry(token.user.clone()).or_default().push(token);
    }
    let declared = state.access.policy.iter().flat_map(|policy| &policy.users);
    let mut logins: BTreeMap<UserName, Vec<String>> =
        declared.map(|(name, user)| (*name, user.logins_of(name).map(str::to_owned).collect())).collect();
    logins.insert(UserName::ADMIN, Vec::new());
    logins.retain(|&user, _| caller.grants().admin || caller.principal() == Some(Principal::Named { user }));
    let view = |(user, logins): (UserName, _)| {
        let grants = state.grants(Principal::Named { user });
        User {
            name: user.to_string(),
            admin: grants.admin,
            roles: grants.roles.iter().map(|(tenant, role)| (tenant.to_string(), role.to_string())).collect(),
            logins,
            tokens: owned.remove(user.as_str()).unwrap_or_default(),
        }
    };
    logins.into_iter().map(view).collect()
}

fn tenants(state: &ClusterState, caller: &Caller) -> Vec<TenantUse> {
    let visible = state.tenant_use().into_iter().filter(|(name, _)| caller.has_role_in(name));
    let of = |used, quota| Some(QuotaUse { used, quota });
    visible
        .map(|(name, used)| {
            let declared = state.access.policy.as_ref().and_then(|policy| policy.tenants.get(&name));
            let quota = declared.map_or_default(|tenant| tenant.quota);
            TenantUse {
                name: name.to_string(),
                vms: of(used.vms, quota.vms),
                vcpus: of(used.vcpus, quota.vcpus),
                memory_mib: of(used.memory_mib, quota.memory_mib),
                disk_mib: of(used.disk_mib, quota.disk_mib),
            }
        })
        .collect()
}
