//! Text and JSON output of API tokens.

use std::io;

use blixard_api::v1;
use blixard_api::view::{cell, utc};
use serde::Serialize;

use crate::output::table::Table;
use crate::output::{Out, or_nothing};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ApiToken {
    /// The token itself, in the output of `token create` only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    pub(crate) id: String,
    pub(crate) user: String,
    /// `valid` or `expired`; `revoked` in the output of `token revoke`.
    pub(crate) status: &'static str,
    pub(crate) created_at_ms: u64,
    pub(crate) expires_at_ms: u64,
    pub(crate) note: String,
    /// Null if no use is recorded.
    pub(crate) last_used_at_ms: Option<u64>,
    /// Null if the policy allows no renewal.
    pub(crate) renewable_until_ms: Option<u64>,
}

impl ApiToken {
    pub(crate) fn new(token: v1::ApiToken, now_ms: u64) -> Self {
        let v1::ApiToken { id, user, created_ms, expires_ms, note, last_used_ms, renewable_until_ms } = token;
        let status = if expires_ms <= now_ms { "expired" } else { "valid" };
        Self {
            token: None,
            id,
            user,
            status,
            created_at_ms: created_ms,
            expires_at_ms: expires_ms,
            note,
            last_used_at_ms: last_used_ms,
            renewable_until_ms,
        }
    }
}

pub(crate) fn write_table(out: &mut Out<'_>, tokens: &[ApiToken]) -> io::Result<()> {
    let mut table =
        Table::new(["ID", "USER", "STATUS", "CREATED", "EXPIRES", "RENEWABLE UNTIL", "LAST USED", "NOTE"]);
    table.wide_only(&["CREATED", "RENEWABLE UNTIL"]);
    for token in tokens {
        let [created, expires] = [token.created_at_ms, token.expires_at_ms].map(utc);
        let status = token.status.to_owned();
        let limit = or_nothing(token.renewable_until_ms.map(utc));
        let used = or_nothing(token.last_used_at_ms.map(|at_ms| out.time(at_ms)));
        table.row([
            cell(&token.id),
            cell(&token.user),
            status,
            created,
            expires,
            limit,
            used,
            cell(&token.note),
        ]);
    }
    table.write(out)
}
