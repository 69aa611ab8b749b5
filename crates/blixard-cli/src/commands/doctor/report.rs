//! What `blixard doctor --report` adds to the checks. It is meant to be posted in public.

use std::io::{self, Write as _};

use blixard_api::v1::{self, ClusterHealthRequest, ListNodesRequest};
use blixard_api::view::{count, one_line};
use serde::Serialize;

use crate::connect::Channel;
use crate::machine::Platform;
use crate::output::Out;
use crate::output::repeats::{VmLine, write_indented};
use crate::resources::problem::Problem;
use crate::session::call;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BugReport {
    client_version: &'static str,
    /// Null if the cluster is remote.
    machine: Option<Platform>,
    /// Null if the daemon does not list them, like `problems`.
    nodes: Option<Vec<String>>,
    problems: Option<Vec<String>>,
}

impl BugReport {
    pub(super) async fn gather(machine: Option<Platform>, channel: Option<&Channel>) -> Self {
        let mut report =
            Self { client_version: env!("CARGO_PKG_VERSION"), machine, nodes: None, problems: None };
        let Some(channel) = channel else { return report };
        if let Ok(listed) = channel.cluster().list_nodes(call(ListNodesRequest { stale: true })).await {
            report.nodes = Some(listed.into_inner().nodes.iter().map(describe_node).collect());
        }
        if let Ok(health) =
            channel.monitoring().health(call(ClusterHealthRequest { all_problems: true })).await
        {
            report.problems = Some(health.into_inner().problems.into_iter().map(without_cause).collect());
        }
        report
    }

    pub(super) fn write(&self, out: &mut Out<'_>) -> io::Result<()> {
        writeln!(out)?;
        out.field("Client", self.client_version)?;
        if let Some(Platform { os, kernel, cpu, virtualization, file_system }) = &self.machine {
            let facts = [
                ("OS", os),
                ("Kernel", kernel),
                ("CPU", cpu),
                ("Runs in", virtualization),
                ("State on", file_system),
            ];
            for (name, value) in facts {
                out.optional_field(name, value.as_deref().map(one_line))?;
            }
        }
        for (title, lines) in [("Nodes", &self.nodes), ("Problems", &self.problems)] {
            match lines.as_deref() {
                None => out.field(title, "unknown")?,
                Some([]) => out.field(title, "none")?,
                Some(lines) => {
                    writeln!(out, "{title}:")?;
                    write_indented(out, lines.iter().map(|line| VmLine::about_first_vm(line)).collect())?;
                }
            }
        }
        Ok(())
    }
}

fn describe_node(node: &v1::Node) -> String {
    let Some(facts) = &node.facts else { return one_line(&format!("{}: never connected", node.name)) };
    let v1::NodeFacts { version, system, kernel, nix_version, cpus, memory_mib, .. } = facts;
    let kvm = if facts.kvm { "KVM" } else { "no KVM" };
    one_line(&format!(
        "{}: Blixard {version}, {system}, Linux {kernel}, Nix {nix_version}, {cpus} CPUs, {memory_mib} MiB, {kvm}, {}",
        node.name,
        count(node.vms, "VM")
    ))
}

/// A cause follows a colon. It may quote a guest's output, or a URL with a password.
fn without_cause(mut problem: v1::Problem) -> String {
    problem.summary.truncate(problem.summary.find(':').unwrap_or(problem.summary.len()));
    let problem = Problem::from(problem);
    format!("{}: {}", problem.severity, problem.text().trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_of_a_problem_is_left_out() {
        let problem = v1::Problem {
            severity: v1::Severity::Warning.into(),
            subject: Some(v1::problem::Subject::Vm("default/db".to_owned())),
            summary: "has a failed backup: cannot open rest:https://ada:swordfish@backup.test".to_owned(),
            ..v1::Problem::default()
        };
        assert_eq!(without_cause(problem), "warning: default/db has a failed backup");
    }
}
