//! `blixard node update`: runs a command for one node after another.
//!
//! ```text
//! check the quorum ─▶ drain ─▶ the command ─▶ the node is back ─▶ uncordon ─▶ the VMs are healthy
//! ```
//! The cluster keeps no record of an update. After a failure, the error names the nodes that remain.

mod checks;

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use blixard_api::v1::{Admission, SetAdmissionRequest, StatusRequest};
use blixard_api::view::{cell, count, duration, one_line};
use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use self::checks::{Cluster, Return};
use super::{cordon, drain};
use crate::args::time::parse_duration;
use crate::connect::connect;
use crate::context::TOKEN_VARIABLE;
use crate::error::{ErrorKind, Failure, Result};
use crate::resources::{node, vm};
use crate::session::{Session, call};

pub(super) const EXAMPLES: &str = "\
Examples:
  blixard node update --all -- nixos-rebuild switch --flake .#{node} --target-host root@{node}
  blixard node update --all --drain -- colmena apply boot --reboot --on {node}
  blixard node update beta --drain -- ssh root@{node} 'apt-get -y upgrade && reboot'";

const PLACEHOLDER: &str = "{node}";
/// ssh exits with this status if a reboot closes its connection.
const CONNECTION_CLOSED: i32 = 255;
/// A connection to a node that has gone down may never fail by itself.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct UpdateArgs {
    /// Node names or IDs.
    #[arg(value_name = "NODE", required_unless_present = "all", conflicts_with = "all")]
    nodes: Vec<String>,
    /// Update every node.
    #[arg(long)]
    all: bool,
    /// Move the node's VMs to other hosts first, and wait for it to reboot. VMs that cannot move stay.
    #[arg(long)]
    drain: bool,
    /// Wait for the node to reboot, without draining it.
    #[arg(long)]
    reboot: bool,
    /// With `--drain`, do not wait for a reboot.
    #[arg(long, requires = "drain", conflicts_with = "reboot")]
    no_reboot: bool,
    /// How long to wait for a node and the VMs after its command.
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = parse_duration)]
    timeout: Duration,
    /// How long the node and the VMs must stay healthy before the next node's turn.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    min_healthy: Duration,
    /// Check the cluster and print the commands, without running them.
    #[arg(long)]
    dry_run: bool,
    /// The program and its arguments. It is not run through a shell, and its output goes to standard error.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<String>,
}

impl UpdateArgs {
    const fn expects_reboot(&self) -> bool {
        self.reboot || self.drain && !self.no_reboot
    }

    fn command_for(&self, node: &str) -> Vec<String> {
        self.command.iter().map(|word| word.replace(PLACEHOLDER, node)).collect()
    }
}

async fn read(session: &Session<'_>) -> Result<Cluster> {
    let (nodes, vms) =
        (node::read_all(session, false).await?.nodes, vm::read_all(session, None, false).await?.vms);
    let status =
        session.cluster().status(call(StatusRequest { members: true, ..StatusRequest::default() })).await?;
    Ok(Cluster { status: status.into_inner(), nodes, vms })
}

/// Makes a new connection if the old one fails, because it may lead to the node that is being updated.
async fn read_or_reconnect(session: &mut Session<'_>) -> Result<Cluster> {
    let timed_out = |_| Failure::new(ErrorKind::Unreachable, "blixardd did not respond in time");
    let read = timeout(READ_TIMEOUT, read(session)).await.map_err(timed_out).and_then(|read| read);
    if read.as_ref().is_err_and(|failure| !failure.is_temporary() || session.target.is_remote())
        && let Ok(Ok(channel)) = timeout(READ_TIMEOUT, connect(session.target)).await
    {
        session.channel = channel;
    }
    read
}

/// The node on which this command runs.
fn own_node(session: &Session<'_>, cluster: &Cluster) -> Option<u64> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let host = cluster.nodes.iter().find(|node| node.boot_id.as_deref() == Some(boot.trim()));
    host.map(|node| node.node_id).or((!session.target.is_remote()).then_some(cluster.status.node))
}

fn select(session: &Session<'_>, args: &UpdateArgs, cluster: &Cluster) -> Result<BTreeSet<u64>> {
    let mut ids = BTreeSet::new();
    if args.all {
        ids.extend(cluster.nodes.iter().map(|node| node.node_id));
    }
    for name in &args.nodes {
        ids.insert(node::position(&cluster.nodes, name)?.1.node_id);
    }
    if ids.len() > 1 && !args.command.iter().any(|word| word.contains(PLACEHOLDER)) {
        let problem = format!("the command has no {PLACEHOLDER}, so it would be the same for every node");
        return Err(
            Failure::usage(problem).hint(format!("write {PLACEHOLDER} where the node's name belongs"))
        );
    }
    let local_id = own_node(session, cluster).filter(|id| args.expects_reboot() && ids.contains(id));
    if let Some(local_node) = local_id.and_then(|id| cluster.node(id)) {
        let problem = format!("this command runs on {}, whose reboot would end it", local_node.node);
        let hint = "run it on another machine with `--context`, or name only the other nodes";
        return Err(Failure::refused(problem).hint(hint));
    }
    cluster.in_order(&ids).into_iter().try_for_each(|node| cluster.check(node))?;
    Ok(ids)
}

pub(super) async fn run(session: &mut Session<'_>, args: &UpdateArgs) -> Result {
    session.announce_target();
    let mut cluster = read(session).await?;
    let mut remaining = select(session, args, &cluster)?;
    let names = |cluster: &Cluster, ids: &BTreeSet<u64>| -> Vec<String> {
        cluster.in_order(ids).iter().map(|node| cell(&node.node)).collect()
    };
    if args.dry_run {
        let order = names(&cluster, &remaining);
        let lines: Vec<_> = order
            .iter()
            .map(|name| one_line(&format!("{name}: {}", args.command_for(name).join(" "))))
            .collect();
        return session.print_line(&json!({ "dryRun": true, "nodes": order }), lines.join("\n"));
    }
    let (mut interrupt, mut updated) = (session.take_interrupt(), Vec::new());
    while let Some(node) = cluster.in_order(&remaining).first().copied() {
        let mut turn =
            Turn { args, id: node.node_id, name: cell(&node.node), is_cordoned: false, shown: String::new() };
        let ended = tokio::select! {
            biased;
            () = interrupt.as_mut() => Err(Failure::new(ErrorKind::Interrupted, "interrupted")),
            ended = turn.run(session, &cluster) => ended,
        };
        let Turn { id, name, is_cordoned, .. } = turn;
        cluster = ended.map_err(|failure| {
            let done =
                if updated.is_empty() { String::new() } else { format!("updated: {}; ", updated.join(" ")) };
            failure
                .optional_hint(is_cordoned.then(|| {
                    format!("{name} stays drained; run `blixard node uncordon {name}` when it is well")
                }))
                .hint(format!("{done}to go on, name these nodes: {}", names(&cluster, &remaining).join(" ")))
        })?;
        session.reporter.line(format_args!("{name}: updated"));
        remaining.remove(&id);
        updated.push(name);
    }
    session.print_line(&json!({ "nodes": updated }), format_args!("updated {}", count(updated.len(), "node")))
}

/// The update of one node.
struct Turn<'a> {
    args: &'a UpdateArgs,
    id: u64,
    name: String,
    /// Whether this command has cordoned the node, and has not undone that yet.
    is_cordoned: bool,
    /// What the last line of progress said is awaited.
    shown: String,
}

impl Turn<'_> {
    /// Returns the last reading of the cluster.
    async fn run(&mut self, session: &mut Session<'_>, before: &Cluster) -> Result<Cluster> {
        let (args, id, vms) = (self.args, self.id, before.healthy_vms());
        let node = before.node(id).ok_or_else(|| self.removed())?;
        before.check(node)?;
        let restored = match node.state {
            _ if !(args.drain && node.roles.contains(&"host")) => None,
            "draining" => Some(Admission::Draining),
            "cordoned" => Some(Admission::Cordoned),
            _ => Some(Admission::Open),
        };
        if restored.is_some() {
            self.is_cordoned = restored == Some(Admission::Open);
            self.drain(session).await?;
            let ready =
                self.wait(session, Instant::now(), Duration::ZERO, |now| now.awaited_vms(&vms)).await?;
            ready.check(ready.node(id).ok_or_else(|| self.removed())?)?;
        }
        self.execute(session).await?;
        let ended = Instant::now();
        let mut since = Return {
            boot_before: node.boot_id.clone(),
            expects_reboot: args.expects_reboot(),
            ..Return::default()
        };
        let of_node =
            |now: &Cluster, since: &mut Return| Some(now.awaited_of(now.node(id)?, since)?.to_owned());
        self.wait(session, ended, Duration::ZERO, |now| of_node(now, &mut since)).await?;
        // A VM with a local volume cannot start on a draining host.
        if let Some(admission) = restored.filter(|admission| *admission != Admission::Draining) {
            cordon::submit(session, &cordon::request(self.name.clone(), admission)?).await?;
            self.is_cordoned = false;
        }
        let of_all =
            |now: &Cluster, since: &mut Return| of_node(now, since).or_else(|| now.awaited_vms(&vms));
        self.wait(session, ended, args.min_healthy, |now| of_all(now, &mut since)).await?;
        // A daemon that has died since its first heartbeat may not count as lost yet.
        since.first_heartbeat = None;
        self.wait(session, ended, Duration::ZERO, |now| of_all(now, &mut since)).await
    }

    fn removed(&self) -> Failure {
        Failure::new(ErrorKind::NotFound, format!("node {} was removed", self.name))
    }

    async fn drain(&self, session: &mut Session<'_>) -> Result {
        let name = &self.name;
        session.reporter.line(format_args!("{name}: draining"));
        let request =
            SetAdmissionRequest { max_parallel: 1, ..cordon::request(name.clone(), Admission::Draining)? };
        let drained = drain::drain(session, request).await?;
        if !drained.is_blocked {
            return drained.check();
        }
        for stuck in &drained.result.staying {
            session
                .reporter
                .warning(format_args!("{} stays on {name}, and is down if {name} reboots", cell(&stuck.vm)));
        }
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "the CLI is the adapter for its own subprocesses")]
    async fn execute(&self, session: &mut Session<'_>) -> Result {
        let (name, words) = (&self.name, self.args.command_for(&self.name));
        let [program, arguments @ ..] = words.as_slice() else { return Ok(()) };
        session.reporter.line(format_args!("{name}: running {}", one_line(&words.join(" "))));
        let mut command = tokio::process::Command::new(program);
        let status =
            command.args(arguments).env_remove(TOKEN_VARIABLE).stdout(std::io::stderr()).status().await;
        let status = status.map_err(|error| Failure::unfinished(format!("cannot run {program}: {error}")))?;
        match status.code() {
            Some(0) => Ok(()),
            Some(CONNECTION_CLOSED) if self.args.expects_reboot() => {
                session.reporter.line(format_args!(
                    "{name}: exit status 255, as when a reboot closes the connection of ssh"
                ));
                Ok(())
            }
            Some(code) => {
                Err(Failure::unfinished(format!("the command for {name} exited with status {code}")))
            }
            None => {
                let signal = status.signal().unwrap_or_default();
                Err(Failure::unfinished(format!("the command for {name} was killed by signal {signal}")))
            }
        }
    }

    /// Waits until nothing has been `awaited` for `steady`. The timeout counts from `from`.
    async fn wait(
        &mut self,
        session: &mut Session<'_>,
        from: Instant,
        steady: Duration,
        mut awaited: impl FnMut(&Cluster) -> Option<String>,
    ) -> Result<Cluster> {
        let (name, mut well_since) = (&self.name, None);
        loop {
            let lacking = match read_or_reconnect(session).await {
                Ok(now) if now.node(self.id).is_none() => return Err(self.removed()),
                Ok(now) => match awaited(&now) {
                    None if well_since.get_or_insert_with(Instant::now).elapsed() >= steady => {
                        return Ok(now);
                    }
                    lacking => lacking,
                },
                Err(failure) if failure.kind == ErrorKind::Permission => return Err(failure),
                Err(failure) => Some(format!("the cluster to respond ({})", one_line(&failure.message()))),
            };
            if let Some(lacking) = lacking {
                well_since = None;
                if from.elapsed() >= self.args.timeout {
                    let timeout = duration(self.args.timeout);
                    let problem = format!("timed out on {name} after {timeout}, waiting for {lacking}");
                    let is_reboot = lacking.ends_with("reboot") && self.args.drain;
                    let hint =
                        is_reboot.then_some("if the command does not reboot the node, add `--no-reboot`");
                    return Err(Failure::unfinished(problem).optional_hint(hint));
                }
                if lacking != self.shown {
                    session.reporter.line(format_args!("{name}: waiting for {lacking}"));
                }
                self.shown = lacking;
            }
            sleep(session.poll_interval).await;
        }
    }
}
