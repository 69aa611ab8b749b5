//! `blixard whoami`.

use blixard_core::model::Feature;
use blixard_proto::v1::WhoAmIRequest;
use blixard_view::{caller_roles, one_line};
use serde_json::json;

use crate::compatibility::Requires as _;
use crate::error::Result;
use crate::session::{Session, call};

pub(super) async fn run(session: &mut Session<'_>) -> Result {
    let caller = session.access().who_am_i(call(WhoAmIRequest {})).await.requires(Feature::AccessControl)?;
    let json = json!({ "name": caller.name, "admin": caller.admin, "roles": caller.roles });
    let roles = if session.quiet { String::new() } else { format!(": {}", one_line(&caller_roles(&caller))) };
    session.print_line(&json, one_line(&caller.name) + &roles)
}
