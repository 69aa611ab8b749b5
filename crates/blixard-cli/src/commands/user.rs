//! `blixard user`.

use std::collections::BTreeMap;
use std::io;

use blixard_api::v1::{self, ListUsersRequest};
use blixard_api::view::{cell, user_roles, utc};
use clap::Subcommand;
use serde::Serialize;
use serde_json::json;

use crate::args::StaleArg;
use crate::error::Result;
use crate::output::table::Table;
use crate::output::{Out, list, or_nothing};
use crate::resources::api_token::ApiToken;
use crate::session::{Session, call};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List users with their roles, and the last use of each of their API tokens.
    ///
    /// Unless you are an admin, you see only yourself. A token's last use is up to 10 minutes behind.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard user list")]
    List(StaleArg),
}

#[derive(Serialize)]
struct User {
    name: String,
    admin: bool,
    roles: BTreeMap<String, String>,
    logins: Vec<String>,
    tokens: Vec<ApiToken>,
}

pub(super) async fn run(session: &mut Session<'_>, UserCommand::List(stale): UserCommand) -> Result {
    let request = call(ListUsersRequest { stale: stale.stale });
    let listed = session.access().list_users(request).await?.into_inner();
    let now_ms = (session.out.now_ms)();
    let user = |v1::User { name, admin, roles, logins, tokens }| {
        let tokens = tokens.into_iter().map(|token| ApiToken::new(token, now_ms)).collect();
        User { name, admin, roles, logins, tokens }
    };
    let users: Vec<User> = listed.users.into_iter().map(user).collect();
    let names = users.iter().map(|user| &user.name);
    let none = "no users; an admin declares them in `blixard.cluster.users`";
    session.print_list(&json!({ "users": users }), names, none, |out| write_table(out, &users))
}

/// Has a row for each token, and one for a user without any.
fn write_table(out: &mut Out<'_>, users: &[User]) -> io::Result<()> {
    let mut table =
        Table::new(["USER", "ROLES", "LOGINS", "TOKEN", "STATUS", "LAST USED", "EXPIRES", "NOTE"]);
    table.wide_only(&["LOGINS", "EXPIRES"]);
    for user in users {
        for token in user.tokens.iter().map(Some).chain(user.tokens.is_empty().then_some(None)) {
            table.row([
                cell(&user.name),
                cell(&user_roles(user.admin, &user.roles)),
                list(&user.logins, ","),
                or_nothing(token.map(|token| cell(&token.id))),
                or_nothing(token.map(|token| token.status)),
                or_nothing(token.and_then(|token| token.last_used_at_ms).map(|at_ms| out.time(at_ms))),
                or_nothing(token.map(|token| utc(token.expires_at_ms))),
                token.map_or_default(|token| cell(&token.note)),
            ]);
        }
    }
    table.write(out)
}
