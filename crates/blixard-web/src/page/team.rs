//! Tenants with their quotas, the names of secrets, and users with their API tokens. The API filters each list by the
//! user's roles.

use blixard_api::v1::{
    Allocation, ApiToken, ListSecretsRequest, ListTenantsRequest, ListUsersRequest, QuotaUse, SecretInfo,
    User,
};
use blixard_api::view::{size_of_mib, user_roles};
use maud::{Markup, html};

use super::{Context, Page, PageResult};
use crate::view::format::{now_ms, time};
use crate::view::status::{BAD, GOOD, badge};
use crate::view::widget::{self, cells, optional, vm_link};

/// Number of VMs that a secret's row names.
const USERS_SHOWN: usize = 6;

fn tab(current: &str, command: &str, content: &Markup) -> Page {
    let tabs = ["Tenants", "Secrets", "Tokens"].map(|name| (name, name.to_lowercase()));
    let content = html! {
        header.heading { h1 { "Teams" } }
        (widget::tabs("Pages for teams", &tabs, current, command))
        (content)
    };
    Page::new(current, content)
}

pub(super) async fn tenants(visit: Context) -> PageResult {
    let all =
        visit.api().access().list_tenants(ListTenantsRequest { stale: true }).await?.into_inner().tenants;
    let (shown, total) = visit.listing.select(&all, |tenant| tenant.name.clone());
    let number = |number: u64| number.to_string();
    let rows = shown.iter().map(|tenant| {
        cells![
            html! { a.name href={ "vms?q=" (tenant.name) "/" } title="Show its VMs" { (tenant.name) } },
            optional(visit.role_in(&tenant.name)),
            quota("VMs", tenant.vms, number),
            quota("vCPUs", tenant.vcpus, number),
            quota("Memory", tenant.memory_mib, size_of_mib),
            quota("Disk", tenant.disk_mib, size_of_mib),
        ]
    });
    let table = widget::table(["Tenant", "Your role", "VMs", "vCPUs", "Memory", "Disk"], rows);
    let empty = widget::empty("No tenants", "Declare them in `blixard.cluster.tenants`.");
    let content = html! {
        (visit.listing.search_box("Search by name"))
        (visit.listing.results(total, &table, &empty))
        @if total > 0 { p.muted { "Quotas count stopped VMs too, and the volumes of deleted VMs." } }
    };
    Ok(tab("Tenants", "blixard tenant list", &content))
}

fn quota(name: &str, reported: Option<QuotaUse>, unit: fn(u64) -> String) -> Markup {
    let QuotaUse { used, quota } = reported.unwrap_or_default();
    html! {
        .meter {
            span { (unit(used)) span.muted { @if let Some(quota) = quota { " of " (unit(quota)) } @else { " · no quota" } } }
            @if let Some(capacity) = quota { (widget::bar(name, Allocation { allocated: used, capacity })) }
        }
    }
}

pub(super) async fn secrets(visit: Context) -> PageResult {
    let request = ListSecretsRequest { stale: true, ..Default::default() };
    let all = visit.api().secrets().list(request).await?.into_inner().secrets;
    let (shown, total) =
        visit.listing.select(&all, |secret| format!("{} {}", secret.secret, secret.used_by.join(" ")));
    let rows = shown.iter().map(|secret| {
        cells![
            html! { span.name title=(secret.secret) { (secret.secret) } },
            format!("v{}", secret.version),
            time(secret.updated_at_ms),
            used_by(secret)
        ]
    });
    let table = widget::table(["Secret", "Version", "Updated", "Used by"], rows);
    let empty = widget::empty("No secrets", "Store one with `blixard secret set NAME`.");
    let content = html! {
        (visit.listing.search_box("Search by name or VM"))
        (visit.listing.results(total, &table, &empty))
        @if total > 0 { p.muted { "Values are never shown." } }
    };
    Ok(tab("Secrets", "blixard secret list", &content))
}

fn used_by(secret: &SecretInfo) -> Markup {
    let others = secret.used_by.len().saturating_sub(USERS_SHOWN);
    html! {
        .names {
            @for vm in secret.used_by.iter().take(USERS_SHOWN) { (vm_link(vm)) }
            @if others > 0 { span.muted { "and " (others) " more" } }
            @if secret.used_by.is_empty() { span.muted { "no VM" } }
        }
    }
}

pub(super) async fn tokens(visit: Context) -> PageResult {
    let users = visit.api().access().list_users(ListUsersRequest { stale: true }).await?.into_inner().users;
    let all: Vec<(&User, Option<&ApiToken>)> = users
        .iter()
        .flat_map(|user| {
            let tokens = user.tokens.iter().map(Some).chain(user.tokens.is_empty().then_some(None));
            tokens.map(move |token| (user, token))
        })
        .collect();
    let (shown, total) = visit.listing.select(&all, |(user, token)| {
        let token = token.map_or_default(|token| format!("{} {}", token.id, token.note));
        format!("{} {} {token}", user.name, user_roles(user.admin, &user.roles))
    });
    let rows = shown.iter().map(|(user, token)| token_row(user, *token));
    let table = widget::table(["User", "Status", "Roles", "Token", "Last used", "Expires", "Note"], rows);
    let empty = widget::empty("No users", "Declare them in `blixard.cluster.users`.");
    let content = html! {
        (visit.listing.search_box("Search by user, role, ID or note"))
        (visit.listing.results(total, &table, &empty))
        p.muted {
            "A token's last use is up to 10 minutes behind."
            @if !visit.user.admin { " Only admins see the other users." }
        }
    };
    Ok(tab("Tokens", "blixard user list", &content))
}

fn token_row(user: &User, token: Option<&ApiToken>) -> [Markup; 7] {
    let status = match token {
        Some(token) if token.expires_ms <= now_ms() => html! { (badge(BAD, "expired")) },
        Some(_) => html! { (badge(GOOD, "valid")) },
        None => html! { span.muted { "no token" } },
    };
    let last_use =
        |token: &ApiToken| token.last_used_ms.map_or_else(|| html! { span.muted { "not recorded" } }, time);
    cells![
        html! { span.name title=(user.name) { (user.name) } },
        status,
        user_roles(user.admin, &user.roles),
        optional(token.map(|token| html! { code { (token.id) } })),
        optional(token.map(last_use)),
        optional(token.map(|token| time(token.expires_ms))),
        optional(token.map(|token| &token.note)),
    ]
}
