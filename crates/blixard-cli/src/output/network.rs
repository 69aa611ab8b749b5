//! Text and JSON output about the cluster network, and the ports of a VM.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write as _};

use blixard_proto::v1;
use blixard_view::{Label as _, count, one_line};
use serde::Serialize;

use super::json::{DeployedVm, some};
use super::or_nothing;
use super::style::Out;
use super::table::Table;

/// A port that a VM declares.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Port {
    pub(super) name: String,
    /// The port in the guest.
    port: u32,
    /// The port on every host; null if the port is not published.
    publish: Option<u32>,
    protocol: &'static str,
    /// The programs of hosts that listen on the published port.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conflicts: Vec<String>,
}

impl From<v1::VmPort> for Port {
    fn from(port: v1::VmPort) -> Self {
        let protocol = port.protocol().label();
        Self { name: port.name, port: port.port, publish: port.publish, protocol, conflicts: port.conflicts }
    }
}

/// Formats a port as `80`, `8080->80` or `5353->53/udp`.
impl fmt::Display for Port {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(publish) = self.publish {
            write!(to, "{publish}->")?;
        }
        match self.protocol {
            "tcp" => write!(to, "{}", self.port),
            protocol => write!(to, "{}/{protocol}", self.port),
        }
    }
}

/// The addresses of deployed VMs, and then a warning for each conflict on their ports.
pub(crate) fn address_lines(vms: &[DeployedVm]) -> impl Iterator<Item = String> {
    let conflicts: BTreeSet<_> =
        vms.iter().flat_map(|vm| &vm.ports).flat_map(|port| &port.conflicts).collect();
    let warnings = conflicts.into_iter().map(|conflict| format!("warning: {}", one_line(conflict)));
    vms.iter().filter_map(address_line).chain(warnings)
}

/// The line with a deployed VM's DNS name, address and published ports, if the VM has an address.
fn address_line(vm: &DeployedVm) -> Option<String> {
    let name = vm.dns_name.as_ref()?;
    let address = vm.address.as_ref()?;
    let mut line = format!("{}: {name} ({address})", vm.vm);
    let published: Vec<String> =
        vm.ports.iter().filter(|port| port.publish.is_some()).map(ToString::to_string).collect();
    if !published.is_empty() {
        let scope = if vm.ports.iter().all(|port| port.conflicts.is_empty()) { " on every host" } else { "" };
        line.push_str(&format!(", published{scope}: {}", published.join(", ")));
    }
    Some(one_line(&line))
}

/// The JSON output of `cluster network enable`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Enabled {
    pub(crate) range: String,
    pub(crate) changed: bool,
    /// The hosts whose routes could not be compared with the range.
    pub(crate) unchecked_hosts: Vec<String>,
}

impl From<v1::EnableNetworkResponse> for Enabled {
    fn from(
        v1::EnableNetworkResponse { range, changed, unchecked_hosts }: v1::EnableNetworkResponse,
    ) -> Self {
        Self { range, changed, unchecked_hosts }
    }
}

/// The JSON output of `cluster network status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NetworkStatus {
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
    pub(crate) fn write(&self, out: &mut Out<'_>) -> io::Result<()> {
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

/// The JSON output of `network check`.
#[derive(Debug, Serialize)]
pub(crate) struct NetworkCheck {
    /// False if any host or probe has a problem.
    ok: bool,
    range: String,
    hosts: Vec<HostCheck>,
}

#[derive(Debug, Serialize)]
struct HostCheck {
    node: String,
    /// False while no VM has an address, or if the host did not respond.
    active: bool,
    problems: Vec<String>,
    peers: Vec<PeerProbe>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PeerProbe {
    node: String,
    problem: Option<String>,
    round_trip_us: Option<u64>,
    mtu: Option<u32>,
}

impl From<v1::CheckNetworkResponse> for NetworkCheck {
    fn from(response: v1::CheckNetworkResponse) -> Self {
        let peer = |peer: v1::PeerProbe| PeerProbe {
            node: peer.node,
            problem: some(peer.problem),
            round_trip_us: (peer.round_trip_us > 0).then_some(peer.round_trip_us),
            mtu: (peer.mtu > 0).then_some(peer.mtu),
        };
        let host = |host: v1::HostNetworkCheck| {
            let v1::InspectNetworkResponse { active, problems, peers, .. } = host.result.unwrap_or_default();
            HostCheck { node: host.node, active, problems, peers: peers.into_iter().map(peer).collect() }
        };
        let hosts: Vec<HostCheck> = response.hosts.into_iter().map(host).collect();
        Self { ok: hosts.iter().all(|host| host.problem_count() == 0), range: response.range, hosts }
    }
}

impl HostCheck {
    fn problem_count(&self) -> usize {
        self.problems.len() + self.peers.iter().filter(|peer| peer.problem.is_some()).count()
    }
}

impl NetworkCheck {
    pub(crate) fn problem_count(&self) -> usize {
        self.hosts.iter().map(HostCheck::problem_count).sum()
    }

    /// Writes one line for each result. A table would truncate the fixes at the ends of the lines.
    pub(crate) fn write(&self, out: &mut Out<'_>) -> io::Result<()> {
        for host in &self.hosts {
            if host.problems.is_empty() {
                let detail =
                    if host.active { "ready" } else { "ready; no VM has an address, so there is no tunnel" };
                write_result(out, "ok", &host.node, detail)?;
            }
            for problem in &host.problems {
                write_result(out, "failed", &host.node, problem)?;
            }
            for peer in &host.peers {
                let pair = format!("{} -> {}", host.node, peer.node);
                match &peer.problem {
                    Some(problem) => write_result(out, "failed", &pair, problem)?,
                    None => write_result(out, "ok", &pair, &peer.measurements())?,
                }
            }
        }
        if self.ok {
            writeln!(out, "no problems on {}", count(self.hosts.len(), "host"))?;
        }
        Ok(())
    }
}

impl PeerProbe {
    fn measurements(&self) -> String {
        let time = self.round_trip_us.map(|us| format!("{}.{:02} ms", us / 1000, us % 1000 / 10));
        format!("round trip {}, MTU {}", or_nothing(time), or_nothing(self.mtu))
    }
}

fn write_result(out: &mut Out<'_>, status: &str, subject: &str, detail: &str) -> io::Result<()> {
    let status = out.status(&format!("{status:<8}"));
    writeln!(out, "{status}{}: {}", one_line(subject), one_line(detail))
}
