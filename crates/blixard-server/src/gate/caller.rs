//! The caller of a gRPC method, as its handler sees it.

use std::fmt::Display;
use std::sync::Arc;

use blixard_api::hint::with_hint;
use blixard_core::access::redact::redact;
use blixard_core::access::state::{Grants, TenantRole};
use blixard_core::host::console_tail::without_excerpt;
use blixard_core::model::{ClusterState, Principal};
use blixard_core::vm::state::exit::split_console;
use blixard_model::{Sha256Hash, TenantName, VmId};
use tonic::{Extensions, Request, Status};

use super::record::Record;
use crate::Server;
use crate::principal::{LocalUser, principal_of};

pub(super) const ROLE_HINT: &str =
    "run `blixard whoami` to see your roles; an admin grants roles in `blixard.cluster.users`";

/// An admitted caller, with the roles that they had when the call arrived.
#[derive(Clone)]
pub struct Caller(Arc<Admitted>);

struct Admitted {
    principal: Option<Principal>,
    grants: Grants,
    /// `None` for a call that did not pass through the gate, as in tests and simulations.
    record: Option<Record>,
}

impl Caller {
    pub(super) fn admitted(principal: Option<Principal>, grants: Grants, record: Record) -> Self {
        Self(Arc::new(Admitted { principal, grants, record: Some(record) }))
    }

    /// A caller whose call is not audited.
    pub(crate) fn unaudited(principal: Option<Principal>, grants: Grants) -> Self {
        Self(Arc::new(Admitted { principal, grants, record: None }))
    }

    /// An admin without a name. For tests.
    pub fn unrestricted() -> Self {
        Self::unaudited(None, Grants::admin())
    }

    pub fn principal(&self) -> Option<Principal> {
        self.0.principal
    }

    pub fn grants(&self) -> &Grants {
        &self.0.grants
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.0.record.as_ref()
    }

    /// The hash of the API token with which the call was made.
    pub(crate) fn token(&self) -> Option<Sha256Hash> {
        self.record()?.token
    }

    /// Whether the caller has any role in `tenant`.
    pub fn has_role_in(&self, tenant: &TenantName) -> bool {
        self.grants().has(tenant, TenantRole::Viewer)
    }

    /// Fails unless the caller has `role` in `tenant`. The error does not reveal whether the tenant exists.
    pub fn require(&self, tenant: &TenantName, role: TenantRole) -> Result<(), Status> {
        if self.grants().has(tenant, role) {
            return Ok(());
        }
        let who = match self.principal() {
            Some(Principal::Named { user }) => user.to_string(),
            _ => "the caller".to_owned(),
        };
        let text = format!("{who} is not allowed to do this: it needs the role {role} in tenant {tenant}");
        let denied = Status::permission_denied(text);
        // A name without a tenant is in the default tenant, which is rarely what a user of another one means.
        if *tenant == TenantName::default()
            && !self.has_role_in(tenant)
            && let Some(tenant) = self.grants().roles.keys().next()
        {
            let hint = format!(
                "for a VM of your tenant, write `{tenant}/NAME`, and set `blixard.vm.tenant = \"{tenant}\"` in its flake"
            );
            return Err(with_hint(denied, &hint));
        }
        Err(with_hint(denied, ROLE_HINT))
    }

    /// Names a VM as the object of the call, and fails unless the caller has `role` in its tenant.
    pub fn require_on(&self, vm: &VmId, role: TenantRole) -> Result<(), Status> {
        self.audit_object(vm);
        self.require(vm.tenant(), role)
    }

    /// Names the object of the call's audit entry, and records that the call has begun.
    pub fn audit_object(&self, object: impl Display) {
        if let Some(record) = self.record() {
            record.begin(&object.to_string());
        }
    }

    /// Replaces the action of the call's audit entry with a more precise one. Call it before [`Self::audit_object`].
    pub fn describe(&self, action: &'static str, detail: &str) {
        if let Some(record) = self.record() {
            record.describe(action, detail);
        }
    }

    /// Records that the change has been made, so that the call is not audited as cancelled if the caller disconnects.
    pub(crate) fn committed(&self) {
        if let Some(record) = self.record() {
            record.committed();
        }
    }

    /// Leaves the audit entry to the server that the call is forwarded to.
    pub fn delegate(&self) {
        if let Some(record) = self.record() {
            record.discard();
        }
    }

    /// A call that changes nothing, such as a dry run, is audited only if it is refused.
    pub fn audit_unless(&self, changes_nothing: bool) {
        if changes_nothing && let Some(record) = self.record() {
            record.only_if_refused();
        }
    }

    /// Replaces the names of other tenants' VMs, volumes and secrets in a text.
    pub fn redact(&self, state: &ClusterState, text: &str) -> String {
        redact(state, self.grants(), text)
    }

    /// Like [`Self::redact`], for a text about a VM of `tenant`. Only those who may read its logs get the console lines.
    pub fn redact_reason(&self, state: &ClusterState, tenant: &TenantName, reason: &str) -> String {
        self.redact_with_excerpt(state, tenant, without_excerpt(reason))
    }

    /// Like [`Self::redact_reason`], for a reason whose console lines are fetched next.
    pub(crate) fn redact_with_excerpt(
        &self,
        state: &ClusterState,
        tenant: &TenantName,
        reason: &str,
    ) -> String {
        let reads_console = self.grants().has(tenant, TenantRole::Operator);
        self.redact(state, if reads_console { reason } else { split_console(reason).0 })
    }
}

/// Whether a request is from root on this server, or from an admin with a user name. The members of `api.group` are
/// admins until a policy exists, but may not read or replace the CA key.
pub fn is_root_or_declared_admin(extensions: &Extensions) -> bool {
    let is_declared_admin = |caller: &Caller| {
        caller.grants().admin && matches!(caller.principal(), Some(Principal::Named { .. }))
    };
    extensions.get() == Some(&LocalUser(0)) || extensions.get().is_some_and(is_declared_admin)
}

impl Server {
    /// Splits a request into its message and its caller.
    pub(crate) fn called<T>(&self, request: Request<T>) -> Result<(T, Caller), Status> {
        let caller = self.caller(&request)?;
        Ok((request.into_inner(), caller))
    }

    /// The caller that the gate admitted. Tests and simulations have no gate; their callers are identified here. A node
    /// may act for its own users. A server may also act for the callers whose requests it forwards.
    pub(crate) fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        if let Some(caller) = request.extensions().get::<Caller>() {
            return Ok(caller.clone());
        }
        let by =
            principal_of(self.node, request.extensions(), request.metadata(), |node| self.is_server(node))?;
        let grants = self.state.read(|state| match by {
            Some(by) => state.grants(by),
            None => Grants { admin: state.access.policy.is_none(), ..Grants::default() },
        });
        Ok(Caller::unaudited(by, grants))
    }

    /// Fails for the Unix accounts of a node that is not a server. They are admins until a policy exists, but a
    /// compromised host must not be able to obtain the CA key.
    pub(crate) fn require_trusted_node(&self, caller: &Caller, what: &str) -> Result<(), Status> {
        let node = caller.principal().and_then(Principal::node);
        if node.is_none_or(|node| node == self.node || self.is_server(node)) {
            return Ok(());
        }
        let refused =
            Status::permission_denied(format!("the accounts of a node that is not a server cannot {what}"));
        Err(with_hint(refused, "run the command on a server"))
    }
}
