//! `blixard tenant`.

use std::io;

use blixard_api::v1::{self, ListTenantsRequest};
use blixard_api::view::{cell, size_of_mib};
use clap::Subcommand;
use serde::Serialize;
use serde_json::json;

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
    let listed = session.access().list_tenants(call(ListTenantsRequest::default())).await?.into_inner();
    let tenants: Vec<Tenant> = listed.tenants.into_iter().map(Tenant::from).collect();
    let names = tenants.iter().map(|tenant| &tenant.name);
    session.print_list(
        &json!({ "tenants": tenants }),
        names,
        "no tenants; declare them in `blixard.cluster.tenants`",
        |out| write_table(out, &tenants),
    )
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Tenant {
    name: String,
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
        let quota = self.quota.map_or_default(|quota| format!(" of {}", format(quota)));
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

fn write_table(out: &mut Out<'_>, tenants: &[Tenant]) -> io::Result<()> {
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
