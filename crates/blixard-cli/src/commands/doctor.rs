//! `blixard doctor`: runs the checks, and prints their results.

mod checks;
mod report;

use std::io::{self, Write as _};

use blixard_api::v1::{ListDomainsRequest, ListNodesRequest, StatusRequest};
use blixard_api::view::count;
use serde::Serialize;

use crate::connect::Target;
use crate::error::{Failure, Result};
use crate::machine::Machine;
use crate::output::{Format, Out, json};
use crate::resources::{problem, status};
use crate::session::call;
use checks::{Check, Status, check_machine, cluster};
use report::BugReport;

#[derive(Serialize)]
struct Outcome {
    /// False if any check of `blixard doctor` failed.
    ok: bool,
    checks: Vec<Check>,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<BugReport>,
}

pub(super) async fn run(
    out: &mut Out<'_>,
    format: Format,
    target: &Target,
    with_report: bool,
    machine: impl Future<Output = Machine>,
) -> Result {
    let read = status::try_connect(target, StatusRequest { members: true, ..StatusRequest::default() }).await;
    let channel = read.as_ref().ok().map(|(channel, _)| channel.clone());
    let status = read.map(|(_, status)| status);
    let [mut daemon, peers] = cluster::check(status.as_ref(), env!("CARGO_PKG_VERSION"));
    if target.is_remote()
        && let Some(hint) = status.as_ref().err().and_then(Failure::first_hint)
    {
        daemon.fix = Some(hint.to_owned());
    }
    let skipped = |detail| vec![Check { name: "machine", status: Status::Skipped, detail, fix: None }];
    let mut platform = None;
    let mut checks = match target {
        Target::Socket(_) => {
            let (machine, mut nodes) = (machine.await, Vec::new());
            if machine.kvm.is_ok()
                && machine.boot_id.is_some()
                && let Some(channel) = &channel
                && let Ok(listed) = channel.cluster().list_nodes(call(ListNodesRequest { stale: true })).await
            {
                nodes = listed.into_inner().nodes;
            }
            let local_node = nodes.into_iter().find(|node| Some(&node.boot_id) == machine.boot_id.as_ref());
            let is_kvm_unnoticed = local_node.and_then(|node| node.facts).is_some_and(|facts| !facts.kvm);
            let checks = check_machine(&machine, is_kvm_unnoticed);
            platform = Some(machine.platform);
            checks
        }
        Target::Api(_) => {
            skipped("the cluster is remote; run `blixard doctor` on a node to check it".to_owned())
        }
        Target::Ssh(remote) => {
            let name = &remote.name;
            let login = remote.url.login_command();
            skipped(format!("context {name} is remote; check its machine with `{login} blixard doctor`"))
        }
    };
    checks.extend([daemon, peers]);
    if let Some(channel) = &channel {
        let problems = problem::of_networks(channel, out.wide || format == Format::Json).await;
        checks.extend(problems.iter().map(cluster::network));
        if let Ok(listed) = channel.network().list_domains(call(ListDomainsRequest { stale: true })).await {
            checks.extend(cluster::ingress(listed.get_ref()));
        }
    }
    let failed = checks.iter().filter(|check| check.status == Status::Failed).count();
    let report = if with_report { Some(BugReport::gather(platform, channel.as_ref()).await) } else { None };
    let written = match format {
        Format::Json => json::write(out, &Outcome { ok: failed == 0, checks, report }),
        Format::Table => checks
            .iter()
            .try_for_each(|check| Ok(write(out, check)?))
            .and_then(|()| report.iter().try_for_each(|report| Ok(report.write(out)?))),
    };
    if failed > 0 {
        return Err(Failure::unfinished(format!("{} failed", count(failed, "check"))));
    }
    written
}

fn write(out: &mut Out<'_>, check: &Check) -> io::Result<()> {
    let status = match check.status {
        Status::Ok => "ok",
        Status::Warning => "warning",
        Status::Failed => "failed",
        Status::Skipped => "skipped",
    };
    let status = out.status(&format!("{status:<9}"));
    writeln!(out, "{status}{:<9}{}", check.name, check.detail)?;
    check.fix.iter().try_for_each(|fix| writeln!(out, "{:18}fix: {fix}", ""))
}
