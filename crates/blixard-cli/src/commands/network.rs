//! `blixard network check`.

use std::io::{self, Write as _};

use blixard_api::v1::{self, CheckNetworkRequest};
use blixard_model::Feature;
use blixard_view::{count, one_line};
use clap::Subcommand;
use serde::Serialize;

use crate::compatibility::Requires as _;
use crate::error::{Failure, Result};
use crate::output::json::some;
use crate::output::{Out, or_nothing};
use crate::session::{Session, call};

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Test the tunnel between every pair of hosts, and name the cause of each failure.
    ///
    /// Each host also checks its own setup. Tunnels exist only while some VM has an address. The exit code is 8 if there
    /// is a problem.
    #[command(after_help = "Example:\n  blixard network check")]
    Check,
}

pub(super) async fn check(session: &mut Session<'_>) -> Result {
    let checked =
        session.network().check(call(CheckNetworkRequest {})).await.requires(Feature::ClusterNetwork)?;
    if checked.range.is_empty() {
        return Err(
            Failure::refused("the cluster network is off").hint("run `blixard cluster network enable`")
        );
    }
    let check = NetworkCheck::from(checked);
    let written = session.print(&check, |out| check.write(out));
    // Problems take precedence over an error in writing the output.
    match check.problem_count() {
        0 => written,
        problems => Err(Failure::unfinished(format!("found {}", count(problems, "problem")))),
    }
}

/// The JSON output of `network check`.
#[derive(Debug, Serialize)]
struct NetworkCheck {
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
    fn problem_count(&self) -> usize {
        self.hosts.iter().map(HostCheck::problem_count).sum()
    }

    /// Writes one line for each result. A table would truncate the fixes at the ends of the lines.
    fn write(&self, out: &mut Out<'_>) -> io::Result<()> {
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
