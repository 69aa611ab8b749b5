//! `blixard whoami`, and the tenant of names that have none.

use blixard_api::v1::WhoAmIRequest;
use blixard_api::view::{caller_roles, one_line};
use blixard_model::TenantName;
use serde_json::json;

use crate::connect::Channel;
use crate::error::Result;
use crate::session::{Session, call};

pub(super) async fn run(session: &mut Session<'_>) -> Result {
    let caller = session.access().who_am_i(call(WhoAmIRequest::default())).await?.into_inner();
    let json = json!({ "name": caller.name, "admin": caller.admin, "roles": caller.roles });
    let roles = if session.quiet { String::new() } else { format!(": {}", one_line(&caller_roles(&caller))) };
    session.print_line(&json, one_line(&caller.name) + &roles)
}

/// The tenant of a caller who is no admin, and has a role in exactly one. Such a caller cannot use any other, so a bare
/// name can have no other meaning.
pub(super) async fn only_tenant(channel: &Channel) -> Result<Option<TenantName>> {
    let caller = channel.access().who_am_i(call(WhoAmIRequest::default())).await?.into_inner();
    if caller.admin || caller.roles.len() != 1 {
        return Ok(None);
    }
    Ok(caller.roles.keys().next().and_then(|tenant| tenant.parse().ok()))
}
