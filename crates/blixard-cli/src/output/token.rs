//! Text and JSON output of `cluster token`.

use std::io;

use blixard_proto::v1;
use blixard_view::{Label as _, utc};
use serde::Serialize;

use super::json::some;
use super::or_nothing;
use super::style::Out;
use super::table::Table;

/// The JSON output of `blixard cluster token create`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Token {
    pub(crate) token: String,
    /// The join token's ID; null if an older server does not report it.
    id: Option<String>,
    roles: Vec<&'static str>,
    expires_at_ms: u64,
}

/// The JSON output of `blixard cluster token list`.
#[derive(Debug, Serialize)]
pub(crate) struct Tokens {
    pub(crate) tokens: Vec<TokenInfo>,
}

/// A join token without its secret.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TokenInfo {
    pub(crate) id: String,
    /// The join token's status: `unused`, `used` or `expired`; `revoked` in the output of `cluster token revoke`.
    pub(crate) status: &'static str,
    pub(crate) roles: Vec<&'static str>,
    pub(crate) expires_at_ms: u64,
    /// The node that joined with the token.
    pub(crate) used_by: Option<String>,
    /// The only node name that the token admits. Absent if it admits any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<String>,
}

impl From<v1::CreateTokenResponse> for Token {
    fn from(response: v1::CreateTokenResponse) -> Self {
        let roles = response.roles.into_iter().map(v1::Role::label_of).collect();
        Self { token: response.token, id: some(response.id), roles, expires_at_ms: response.expires_at_ms }
    }
}

impl From<v1::TokenInfo> for TokenInfo {
    fn from(token: v1::TokenInfo) -> Self {
        let used_by = some(token.used_by);
        let status = match used_by {
            Some(_) => "used",
            None if token.expired => "expired",
            None => "unused",
        };
        let roles = token.roles.into_iter().map(v1::Role::label_of).collect();
        Self {
            id: token.id,
            status,
            roles,
            expires_at_ms: token.expires_at_ms,
            used_by,
            node: some(token.node),
        }
    }
}

pub(crate) fn table(out: &mut Out<'_>, tokens: &[TokenInfo]) -> io::Result<()> {
    let mut table = Table::new(["ID", "STATUS", "ROLES", "EXPIRES", "USED BY"]);
    for token in tokens {
        table.row([
            token.id.clone(),
            token.status.to_owned(),
            token.roles.join(","),
            utc(token.expires_at_ms),
            or_nothing(
                token.used_by.clone().or_else(|| Some(format!("(only for {})", token.node.as_ref()?))),
            ),
        ]);
    }
    table.write(out)
}
