//! `blixard tenant`.

use std::io;

use blixard_api::v1::{ListTenantsRequest, QuotaUse, TenantUse};
use blixard_api::view::{cell, size_of_mib};
use clap::Subcommand;
use serde_json::{Value, json};

use crate::error::Result;
use crate::output::Out;
use crate::output::table::Table;
use crate::session::{Session, call};

#[derive(Debug, Subcommand)]
pub(crate) enum TenantCommand {
    /// List your tenants, with their use and their quotas.
    ///
    /// Stopped VMs count too, and so do the volumes of deleted VMs.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard tenant list")]
    List,
}

pub(super) async fn list(session: &mut Session<'_>) -> Result {
    let tenants =
        session.access().list_tenants(call(ListTenantsRequest::default())).await?.into_inner().tenants;
    let json = json!({ "tenants": tenants.iter().map(tenant_json).collect::<Vec<_>>() });
    let none = "no tenants; declare them in `blixard.cluster.tenants`";
    session
        .print_list(&json, tenants.iter().map(|tenant| &tenant.name), none, |out| write_table(out, &tenants))
}

/// A quota is null if there is no limit.
fn tenant_json(tenant: &TenantUse) -> Value {
    let [vms, vcpus, memory_mib, disk_mib] = [tenant.vms, tenant.vcpus, tenant.memory_mib, tenant.disk_mib]
        .map(Option::unwrap_or_default)
        .map(|QuotaUse { used, quota }| json!({ "used": used, "quota": quota }));
    json!({ "name": tenant.name, "vms": vms, "vcpus": vcpus, "memoryMib": memory_mib, "diskMib": disk_mib })
}

fn use_text(reported: Option<QuotaUse>, format: fn(u64) -> String) -> String {
    let QuotaUse { used, quota } = reported.unwrap_or_default();
    format(used) + &quota.map_or_default(|quota| format!(" of {}", format(quota)))
}

fn write_table(out: &mut Out<'_>, tenants: &[TenantUse]) -> io::Result<()> {
    let number = |number: u64| number.to_string();
    let mut table = Table::new(["TENANT", "VMS", "VCPUS", "MEMORY", "DISK"]);
    for tenant in tenants {
        table.row([
            cell(&tenant.name),
            use_text(tenant.vms, number),
            use_text(tenant.vcpus, number),
            use_text(tenant.memory_mib, size_of_mib),
            use_text(tenant.disk_mib, size_of_mib),
        ]);
    }
    table.write(out)
}
