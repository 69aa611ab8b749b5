//! `blixard vm logs` and `vm console`.

mod group;
mod journal;
mod resume;

use std::io::Write as _;

use blixard_api::v1::{LogLine, LogLineKind, LogsRequest};
use blixard_api::view::{one_line, sanitize, utc};
use blixard_model::{TenantName, VmId};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde::Serialize;
use tokio_stream::StreamExt as _;
use tonic::Status;

use self::resume::Lines;
use super::targets;
use crate::args::VmArg;
use crate::args::selector::Selector;
use crate::args::time::{Since, parse_since};
use crate::error::Result;
use crate::output::{Format, json};
use crate::resources::group::Group;
use crate::resources::vm::{self, Vm};
use crate::resources::{log, spec};
use crate::session::Session;
use crate::terminal::has_colour;

/// Lines of history that `vm console` shows: the height of a standard terminal.
const SCREEN: u32 = 24;

#[derive(Debug, Default, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct LogsArgs {
    /// VM or group: `tenant/name`, or `name` in the tenant `default`.
    #[arg(value_name = "VM", required_unless_present = "selector", conflicts_with = "selector")]
    pub(crate) vm: Option<VmId>,
    /// Select VMs by labels instead of a name: `KEY=VALUE`, `KEY!=VALUE`, `KEY` or `!KEY`, joined by commas.
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Vec<Selector>,
    /// Apply the selector only to this tenant's VMs, instead of all tenants.
    #[arg(long, value_name = "TENANT", conflicts_with = "vm")]
    pub(crate) tenant: Option<TenantName>,
    /// Print the guest's journal instead of its console. Requires the guest agent.
    #[arg(short, long)]
    pub(crate) journal: bool,
    /// Print the journal of this systemd unit. `*` and `?` are wildcards. May be repeated.
    #[arg(short, long, value_name = "UNIT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) unit: Vec<String>,
    /// Print the journal entries of this level or a more severe one: `err`, `warning`, `info` and so on, or 0 to 7.
    #[arg(short, long, value_name = "LEVEL", value_parser = journal::parse_priority)]
    pub(crate) priority: Option<u32>,
    /// Follow new output until interrupted or a task ends, even if the VM moves to another host.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Start with the last N lines. Markers are not counted.
    #[arg(short = 'n', long, visible_alias = "tail", value_name = "N")]
    pub(crate) lines: Option<u32>,
    /// Only print lines newer than a duration (10m) or a UTC time (2026-01-31T12:00:00Z).
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub(crate) since: Option<Since>,
    /// Prefix each line with its timestamp.
    #[arg(short, long)]
    pub(crate) timestamps: bool,
    /// Do not remove the guest's escape sequences. Unsafe on a terminal if the guest is not trusted.
    #[arg(long)]
    pub(crate) raw: bool,
}

impl LogsArgs {
    fn reads_journal(&self) -> bool {
        self.journal || !self.unit.is_empty() || self.priority.is_some()
    }
}

/// Whether the console output that `vm logs` follows is expected to end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// The VM is a long-running service, so its console is followed until the user interrupts.
    Never,
    NotYet,
    /// The VM ran to completion and has finished, but its last console lines may still be in transit.
    Finished,
}

/// The host and the run of the VM that produced the console lines printed last. A field is empty while it is unknown.
#[derive(Default)]
struct CurrentRun {
    node: String,
    run_id: String,
}

impl CurrentRun {
    /// Returns a separator to print if `line` is the first console line from another host or another run of the VM.
    fn marker_before(&mut self, line: &LogLine) -> Option<String> {
        let mut change = None;
        if !line.node.is_empty() && line.node != self.node {
            // Print no separator for a notice line from the server, which already reports that the VM has moved to
            // another host.
            if !self.node.is_empty() && line.kind() != LogLineKind::Notice {
                change = Some(format!("moved from {} to {}", one_line(&self.node), one_line(&line.node)));
            }
            *self = Self { node: line.node.clone(), run_id: String::new() };
        }
        if !line.run_id.is_empty() && line.run_id != self.run_id {
            if !self.run_id.is_empty() {
                change = Some("restarted".to_owned());
            }
            self.run_id.clone_from(&line.run_id);
        }
        change.map(|change| format!("-- {change} at {} --", utc(line.at_ms)))
    }
}

async fn open_console(session: &Session<'_>, args: &LogsArgs, vm: &VmId) -> Result<Lines<LogLine>, Status> {
    let request = LogsRequest {
        vm: vm.to_string(),
        tail: args.lines,
        follow: args.follow,
        since_ms: args.since.map(|since| since.at_ms((session.out.now_ms)())),
        earlier_hosts: true,
    };
    let mut client = session.vms();
    let open = async move |resumed_ms: Option<u64>| {
        let again =
            resumed_ms.map(|at_ms| LogsRequest { since_ms: Some(at_ms), tail: None, ..request.clone() });
        client.logs(again.unwrap_or(request)).await
    };
    resume::lines(session, args.follow, |line: &LogLine| line.at_ms, open).await
}

pub(super) async fn run(session: &mut Session<'_>, args: &LogsArgs) -> Result {
    let Some(vm) = &args.vm else {
        let selected = targets::select(session, args.tenant.as_ref(), &args.selector).await?;
        return group::run(session, args, &selected.into_iter().map(|target| target.id).collect::<Vec<_>>())
            .await;
    };
    if args.reads_journal() {
        return journal::run(session, args, vm).await;
    }
    // A note at the end is seen, but a followed console has no end.
    if args.follow {
        suggest_journal(session, args, vm).await;
    }
    print_console(session, args, vm).await?;
    if !args.follow {
        session.out.flush()?;
        suggest_journal(session, args, vm).await;
    }
    Ok(())
}

pub(super) async fn run_on_group(session: &mut Session<'_>, args: &LogsArgs, group: &Group) -> Result {
    group::run(session, args, &group.replicas.iter().map(|(id, _)| id.clone()).collect::<Vec<_>>()).await
}

/// Tells a user at a terminal where a guest's services log. A task usually prints to its console.
async fn suggest_journal(session: &mut Session<'_>, args: &LogsArgs, vm: &VmId) {
    if args.reads_journal() || session.out.terminal.is_none() || session.format == Format::Json {
        return;
    }
    let Ok(vm) = vm::get(session, vm, true).await.map(Vm::from) else { return };
    if vm.spec.get("agent").is_some() && !spec::is_task(&vm.spec) {
        session
            .reporter
            .line("note: this is the console; add `--journal` for the logs of the guest's services");
    }
}

async fn print_console(session: &mut Session<'_>, args: &LogsArgs, vm: &VmId) -> Result {
    let mut run = CurrentRun::default();
    let mut lines = open_console(session, args, vm).await?;
    let mut ending = if args.follow { Ending::NotYet } else { Ending::Never };
    loop {
        tokio::select! {
            biased;
            line = lines.try_next() => {
                let Some(line) = line? else { return Ok(()) };
                if line.kind() == LogLineKind::Warning {
                    session.out.flush()?;
                    session.reporter.warning(one_line(&line.text));
                } else {
                    if let Some(text) = run.marker_before(&line)
                        && session.format != Format::Json
                    {
                        write(session, args, None, &LogLine { at_ms: line.at_ms, text, ..LogLine::default() })?;
                    }
                    write(session, args, None, &line)?;
                }
                if args.follow {
                    session.out.flush()?;
                }
            }
            () = tokio::time::sleep(session.poll_interval), if ending != Ending::Never => {
                if ending == Ending::Finished {
                    return Ok(());
                }
                ending = check_ending(session, vm).await;
            }
        }
    }
}

async fn check_ending(session: &Session<'_>, id: &VmId) -> Ending {
    match vm::get(session, id, false).await.map(Vm::from) {
        Ok(vm) if !spec::is_task(&vm.spec) => Ending::Never,
        Ok(vm) if vm.finished => Ending::Finished,
        _ => Ending::NotYet,
    }
}

pub(super) async fn console(session: &mut Session<'_>, vm: VmArg) -> Result {
    session.reporter.line(format_args!("console of {} (read-only); press Ctrl-C to exit", vm.vm));
    print_console(session, &LogsArgs { follow: true, lines: Some(SCREEN), ..LogsArgs::default() }, &vm.vm)
        .await
}

/// Writes a console line. `replica` is its VM, if the command prints a group.
fn write(session: &mut Session<'_>, args: &LogsArgs, replica: Option<&VmId>, line: &LogLine) -> Result {
    let LogLine { at_ms, text, .. } = line;
    if session.format == Format::Json {
        return json::write_line(session.out, &OfReplica { vm: replica, line: log::LogLine::from(line) });
    }
    write_prefix(session, args, replica, *at_ms)?;
    // Remove terminal control sequences from piped output too, because `| tail` or `| grep` passes it on to a terminal.
    let text = if args.raw { text } else { &sanitize::line(text, has_colour(session.out.terminal)) };
    Ok(writeln!(session.out, "{text}")?)
}

/// A line of JSON output, with the name of its VM if the command prints a group.
#[derive(Serialize)]
struct OfReplica<'a, T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    vm: Option<&'a VmId>,
    #[serde(flatten)]
    line: T,
}

/// Starts a line with the replica's name and the time, where they apply.
fn write_prefix(session: &mut Session<'_>, args: &LogsArgs, replica: Option<&VmId>, at_ms: u64) -> Result {
    match replica {
        // A selector can match VMs of the same name in several tenants.
        Some(vm) if args.vm.is_none() => write!(session.out, "{vm} | ")?,
        Some(replica) => write!(session.out, "{} | ", replica.name())?,
        None => {}
    }
    if args.timestamps {
        write!(session.out, "{} ", utc(at_ms))?;
    }
    Ok(())
}
