//! `blixard cluster network`.

use std::io::{self, Write as _};

use blixard_api::v1::{self, EnableNetworkRequest, NetworkStatusRequest};
use blixard_api::view::one_line;
use blixard_model::network::AddressRange;
use clap::Subcommand;
use serde::Serialize;

use crate::args::StaleArg;
use crate::error::Result;
use crate::output::json::{self, some};
use crate::output::table::Table;
use crate::output::{Format, Out, list, or_nothing};
use crate::session::{Session, call, request_id};

/// Enable and inspect the network that gives VMs addresses and names.
#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum ClusterNetworkCommand {
    /// Turn on the cluster network, or change its address range.
    ///
    /// New clusters start with the network enabled. A running VM gets its address at its next restart. The range must
    /// not overlap a route of any host, and cannot change while a VM with an address is on a host.
    #[command(after_help = "Example:\n  blixard cluster network enable --range 10.99.0.0/16")]
    Enable {
        /// IPv4 range for VMs and hosts, from /8 to /24. By default, the current range or 10.213.0.0/16.
        #[arg(long, value_name = "CIDR")]
        range: Option<AddressRange>,
    },
    /// Show the address range, how much of it is used, and each host's tunnel.
    #[command(after_help = "Example:\n  blixard cluster network status")]
    Status(StaleArg),
}

pub(super) async fn run(session: &mut Session<'_>, command: ClusterNetworkCommand) -> Result {
    match command {
        ClusterNetworkCommand::Enable { range } => enable(session, range).await,
        ClusterNetworkCommand::Status(stale) => status(session, stale.stale).await,
    }
}

async fn enable(session: &mut Session<'_>, range: Option<AddressRange>) -> Result {
    let range = range.map_or_default(|range| range.to_string());
    let request = EnableNetworkRequest { request_id: request_id()?, range };
    let v1::EnableNetworkResponse { range, changed, unchecked_hosts } =
        session.network().enable(call(request)).await?.into_inner();
    let enabled = Enabled { range, changed, unchecked_hosts };
    if !enabled.unchecked_hosts.is_empty() {
        session.reporter.warning(format_args!(
            "cannot read the routes of {}, so the range may overlap them; run `blixard network check`",
            list(&enabled.unchecked_hosts, ", ")
        ));
    }
    if session.format == Format::Json {
        return json::write(session.out, &enabled);
    }
    let state = if enabled.changed { "enabled" } else { "is already enabled" };
    writeln!(session.out, "network {state} with range {}", one_line(&enabled.range))?;
    if enabled.changed {
        session.reporter.line("running VMs get an address at their next `blixard vm restart`");
    }
    Ok(())
}

async fn status(session: &mut Session<'_>, stale: bool) -> Result {
    let request = call(NetworkStatusRequest { stale });
    let status = NetworkStatus::from(session.network().status(request).await?.into_inner());
    session.print(&status, |out| status.write(out))
}

/// The JSON output of `cluster network enable`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Enabled {
    range: String,
    changed: bool,
    /// The hosts whose routes could not be compared with the range.
    unchecked_hosts: Vec<String>,
}

/// The JSON output of `cluster network status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NetworkStatus {
    enabled: bool,
    range: Option<String>,
    gateway: Option<String>,
    addresses_used: u64,
    addresses_total: u64,
    hosts: Vec<HostTunnel>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct HostTunnel {
    node: String,
    /// The host's address inside the tunnel; null until the host has announced its tunnel.
    address: Option<String>,
    port: Option<u32>,
    public_key: Option<String>,
    /// The number of VMs with an address on this host.
    vms: u64,
}

impl From<v1::NetworkStatusResponse> for NetworkStatus {
    fn from(status: v1::NetworkStatusResponse) -> Self {
        let host = |host: v1::NetworkHost| HostTunnel {
            node: host.node,
            address: some(host.address),
            port: (host.port > 0).then_some(host.port),
            public_key: some(host.public_key),
            vms: host.vms,
        };
        Self {
            enabled: !status.range.is_empty(),
            range: some(status.range),
            gateway: some(status.gateway),
            addresses_used: status.addresses_used,
            addresses_total: status.addresses_total,
            hosts: status.hosts.into_iter().map(host).collect(),
        }
    }
}

impl NetworkStatus {
    fn write(&self, out: &mut Out<'_>) -> io::Result<()> {
        let Some(range) = &self.range else {
            return writeln!(out, "network off; turn it on with `blixard cluster network enable`");
        };
        out.field("Range", range)?;
        out.field("Gateway", or_nothing(self.gateway.as_ref()))?;
        out.field("Addresses", format!("{} of {} used", self.addresses_used, self.addresses_total))?;
        writeln!(out)?;
        let mut table = Table::new(["NODE", "VMS", "ADDRESS", "UDP PORT", "PUBLIC KEY"]);
        for host in &self.hosts {
            table.row([
                host.node.clone(),
                host.vms.to_string(),
                or_nothing(host.address.as_ref()),
                or_nothing(host.port),
                or_nothing(host.public_key.as_deref().map(one_line)),
            ]);
        }
        table.write(out)
    }
}
