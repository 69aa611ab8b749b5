//! `blixard network check`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};

use blixard_api::v1::{self, CheckNetworkRequest};
use blixard_api::view::{count, one_line};
use blixard_model::alike::{self, Alike};
use clap::Subcommand;
use serde::Serialize;

use crate::error::{Failure, Result};
use crate::output::json::some;
use crate::output::{Out, or_nothing};
use crate::session::{Session, call};

const STATUS_WIDTH: usize = 8;
/// With more hosts, the output is a summary.
const HOSTS_LISTED_MAX: usize = 5;

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Test the tunnel between every pair of hosts, and name the cause of each failure.
    ///
    /// Each host also checks its own setup. Tunnels exist only while some VM has an address. The exit code is 8 if there
    /// is a problem. With more than five hosts, equal results are one line, unless you pass `-o wide`.
    #[command(after_help = "Example:\n  blixard network check")]
    Check,
}

pub(super) async fn check(session: &mut Session<'_>) -> Result {
    let checked = session.network().check(call(CheckNetworkRequest {})).await?.into_inner();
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

    fn write(&self, out: &mut Out<'_>) -> io::Result<()> {
        if out.wide || self.hosts.len() <= HOSTS_LISTED_MAX {
            self.write_each(out)?;
        } else {
            self.summarize_hosts(out)?;
            self.summarize_tunnels(out)?;
        }
        if self.ok {
            writeln!(out, "no problems on {}", count(self.hosts.len(), "host"))?;
        }
        Ok(())
    }

    /// Writes one line for each result. A table would truncate the fixes at the ends of the lines.
    fn write_each(&self, out: &mut Out<'_>) -> io::Result<()> {
        for host in &self.hosts {
            if host.problems.is_empty() {
                write_result(out, "ok", &host.node, readiness(host.active))?;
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
        Ok(())
    }

    fn summarize_hosts(&self, out: &mut Out<'_>) -> io::Result<()> {
        for is_active in [true, false] {
            let ready =
                self.hosts.iter().filter(|host| host.problems.is_empty() && host.active == is_active).count();
            if ready > 0 {
                write_result(out, "ok", &count(ready, "host"), readiness(is_active))?;
            }
        }
        let failures =
            self.hosts.iter().flat_map(|host| host.problems.iter().map(|problem| (&host.node, problem)));
        for group in
            alike::group_always(failures.collect(), |(node, problem)| alike::pattern(problem, &[node]))
        {
            let (node, problem) = group.first;
            write_result(out, "failed", node, problem)?;
            if let Some(others) = group.others_text(|(node, _)| node) {
                writeln!(out, "{:STATUS_WIDTH$}{}", "", one_line(&others))?;
            }
        }
        Ok(())
    }

    fn summarize_tunnels(&self, out: &mut Out<'_>) -> io::Result<()> {
        let mut working = BTreeMap::<_, Vec<_>>::new();
        let mut failures = Vec::new();
        for host in &self.hosts {
            for peer in &host.peers {
                match &peer.problem {
                    Some(problem) => {
                        failures.push(FailedTunnel { from: &host.node, to: &peer.node, problem });
                    }
                    None => working.entry(peer.mtu).or_default().push(peer.round_trip_us),
                }
            }
        }
        for (mtu, times) in working {
            let [shortest, longest] = [times.iter().flatten().min(), times.iter().flatten().max()]
                .map(|time| milliseconds(time.copied()));
            let detail = format!("round trip {shortest} to {longest}, MTU {}", or_nothing(mtu));
            write_result(out, "ok", &count(times.len(), "probe"), &detail)?;
        }
        let key = |tunnel: &FailedTunnel<'_>| alike::pattern(tunnel.problem, &[tunnel.from, tunnel.to]);
        for Alike { first, others } in alike::group_always(failures, key) {
            write_result(out, "failed", &format!("{} -> {}", first.from, first.to), first.problem)?;
            if !others.is_empty() {
                let ends = describe_ends(&first, &others);
                writeln!(out, "{:STATUS_WIDTH$}and {} more like it, {ends}", "", others.len())?;
            }
        }
        Ok(())
    }
}

struct FailedTunnel<'a> {
    from: &'a str,
    to: &'a str,
    problem: &'a str,
}

/// Names the hosts at the ends of failed tunnels. One that is part of all is the likely cause.
fn describe_ends(first: &FailedTunnel<'_>, others: &[FailedTunnel<'_>]) -> String {
    let is_in_all = |host: &&str| others.iter().all(|tunnel| tunnel.from == *host || tunnel.to == *host);
    if let Some(host) = [first.to, first.from].into_iter().find(is_in_all) {
        return format!("all from or to {}", one_line(host));
    }
    let all = || others.iter().chain([first]);
    let from = host_list(all().map(|tunnel| tunnel.from).collect());
    let to = host_list(all().map(|tunnel| tunnel.to).collect());
    format!("from {from} to {to}")
}

impl PeerProbe {
    fn measurements(&self) -> String {
        format!("round trip {}, MTU {}", milliseconds(self.round_trip_us), or_nothing(self.mtu))
    }
}

const fn readiness(is_active: bool) -> &'static str {
    if is_active { "ready" } else { "ready; no VM has an address, so there is no tunnel" }
}

fn milliseconds(microseconds: Option<u64>) -> String {
    or_nothing(microseconds.map(|us| format!("{}.{:02} ms", us / 1000, us % 1000 / 10)))
}

fn host_list(hosts: BTreeSet<&str>) -> String {
    let names = Vec::from_iter(hosts);
    one_line(&format!("{} ({})", count(names.len(), "host"), alike::abridge(&names)))
}

fn write_result(out: &mut Out<'_>, status: &str, subject: &str, detail: &str) -> io::Result<()> {
    let status = out.status(&format!("{status:<STATUS_WIDTH$}"));
    writeln!(out, "{status}{}: {}", one_line(subject), one_line(detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_that_is_part_of_every_failure_is_named() {
        let tunnel = |from, to| FailedTunnel { from, to, problem: "" };
        let others = [tunnel("n2", "n7"), tunnel("n7", "n1")];
        assert_eq!(describe_ends(&tunnel("n1", "n7"), &others), "all from or to n7");
    }
}
