//! Text and JSON output of `token`, `whoami` and `tenant list`.

use std::io;

use blixard_proto::v1;
use blixard_view::{cell, size_of_mib, utc};
use serde::Serialize;

use super::style::Out;
use super::table::Table;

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
}

impl ApiToken {
    pub(crate) fn new(token: v1::ApiToken, now_ms: u64) -> Self {
        let v1::ApiToken { id, user, created_ms, expires_ms, note } = token;
        let status = if expires_ms <= now_ms { "expired" } else { "valid" };
        Self { token: None, id, user, status, created_at_ms: created_ms, expires_at_ms: expires_ms, note }
    }
}

pub(crate) fn tokens(out: &mut Out<'_>, tokens: &[ApiToken]) -> io::Result<()> {
    let mut table = Table::new(["ID", "USER", "STATUS", "CREATED", "EXPIRES", "NOTE"]);
    if !out.wide {
        table.hide(&["CREATED"]);
    }
    for token in tokens {
        let [created, expires] = [token.created_at_ms, token.expires_at_ms].map(utc);
        let status = token.status.to_owned();
        table.row([cell(&token.id), cell(&token.user), status, created, expires, cell(&token.note)]);
    }
    table.write(out)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Tenant {
    pub(crate) name: String,
    vms: Use,
    vcpus: Use,
    memory_mib: Use,
    disk_mib: Use,
}

#[derive(Serialize)]
struct Use {
    used: u64,
    /// Null if there is no limit.
    quota: Option<u64>,
}

impl Use {
    fn new(reported: Option<v1::QuotaUse>) -> Self {
        let v1::QuotaUse { used, quota } = reported.unwrap_or_default();
        Self { used, quota }
    }

    fn text(&self, format: fn(u64) -> String) -> String {
        let quota = self.quota.map(|quota| format!(" of {}", format(quota))).unwrap_or_default();
        format(self.used) + &quota
    }
}

impl From<v1::TenantUse> for Tenant {
    fn from(tenant: v1::TenantUse) -> Self {
        let [vms, vcpus, memory_mib, disk_mib] =
            [tenant.vms, tenant.vcpus, tenant.memory_mib, tenant.disk_mib].map(Use::new);
        Self { name: tenant.name, vms, vcpus, memory_mib, disk_mib }
    }
}

pub(crate) fn tenants(out: &mut Out<'_>, tenants: &[Tenant]) -> io::Result<()> {
    let number = |number: u64| number.to_string();
    let mut table = Table::new(["TENANT", "VMS", "VCPUS", "MEMORY", "DISK"]);
    for tenant in tenants {
        table.row([
            cell(&tenant.name),
            tenant.vms.text(number),
            tenant.vcpus.text(number),
            tenant.memory_mib.text(size_of_mib),
            tenant.disk_mib.text(size_of_mib),
        ]);
    }
    table.write(out)
}
