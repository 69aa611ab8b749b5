//! `blixard node drain`. The leader carries out the drain; this command starts it and reports its progress.

pub(super) mod volumes;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::{Admission, ExplainVmRequest, NodeState, SetAdmissionRequest, SetAdmissionResponse};
use blixard_api::view::{cell, count, drain_target, duration};
use blixard_model::alike;
use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use super::{NodeArg, cordon};
use crate::args::time::parse_duration;
use crate::error::{Failure, Result};
use crate::output::Format;
use crate::output::repeats::{Repeats, VmLine, condense_equal, write_indented};
use crate::resources::vm::{self, Vm};
use crate::resources::{node, spec};
use crate::session::{Session, call, millis};

/// How long `node drain` waits if the drain has no deadline.
const WAIT: Duration = Duration::from_mins(30);
/// Additional wait after a drain's deadline, for the guests to shut down.
const AFTER_DEADLINE: Duration = Duration::from_mins(5);
/// `node drain` stops waiting after this many consecutive polls in which no VM can move. One poll is not enough,
/// because a destination host may be unavailable only briefly.
const BLOCKED_POLLS: u32 = 5;

/// How long the server waits for the copies of closures in one call.
const COPY_POLL: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    pub(crate) node: NodeArg,
    /// Stop the remaining VMs after this time, such as 30m, even if they cannot run elsewhere.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) deadline: Option<Duration>,
    /// Maximum number of VMs to move at a time.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_parallel: u32,
    /// Also move the local volumes, including those of stopped and deleted VMs. Guests move live where they can.
    #[arg(long)]
    pub(crate) move_volumes: bool,
    /// Show where each VM would move, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// Why `node drain` stopped waiting for the node's VMs to move.
#[derive(Clone, Copy)]
enum End {
    Empty,
    /// None of the remaining VMs can move, and the drain has no deadline.
    Blocked,
    TimedOut,
    /// The node is no longer draining, and has this state instead.
    Cancelled(&'static str),
}

/// A drain for which the command has stopped waiting.
pub(super) struct Drained {
    pub(super) result: SetAdmissionResponse,
    /// Whether none of the remaining VMs can move.
    pub(super) is_blocked: bool,
}

impl Drained {
    fn print(self, session: &mut Session<'_>) -> Result {
        let verdict = self.check();
        cordon::write_eligibility(session, self.result).and(verdict)
    }

    /// Fails unless the node is empty, and other hosts have its closures.
    pub(super) fn check(&self) -> Result {
        let Self { result, is_blocked } = self;
        let (name, left) = (&result.node, count(result.vms, "VM"));
        let failure = match (result.vms, is_blocked) {
            (0, _) if result.copying => {
                let failure =
                    Failure::unfinished(format!("timed out while copying closures away from {name}"));
                return Err(failure
                    .hint("the copies continue in the background; run the command again to wait for them"));
            }
            (0, _) => return Ok(()),
            (_, true) => Failure::unfinished(format!("{left} cannot move away from {name}"))
                .hint(format!(
                    "to move VMs with their local volumes, run `blixard node drain {name} --move-volumes`"
                ))
                .hint(format!("to stop such VMs anyway, run `blixard node drain {name} --deadline 1m`")),
            (_, false) => Failure::unfinished(format!("timed out with {left} still on {name}")),
        };
        let background =
            format!("the drain continues in the background; cancel it with `blixard node uncordon {name}`");
        Err(if result.state() == NodeState::Draining { failure.hint(background) } else { failure })
    }
}

pub(super) async fn run(session: &mut Session<'_>, args: DrainArgs) -> Result {
    let request = SetAdmissionRequest {
        max_parallel: args.max_parallel,
        deadline_in_ms: args.deadline.map(millis),
        ..cordon::request(args.node.node, Admission::Draining)?
    };
    if args.no_wait {
        let started = cordon::submit(session, &request).await?;
        return cordon::write_eligibility(session, started);
    }
    drain(session, request).await?.print(session)
}

/// Starts a drain, and reports its progress until it has ended or cannot go on.
pub(super) async fn drain(session: &mut Session<'_>, request: SetAdmissionRequest) -> Result<Drained> {
    let started = cordon::submit(session, &request).await?;
    if started.vms == 0 {
        return await_copies(session, request, started).await;
    }
    let (name, deadline) = (started.node.clone(), request.deadline_in_ms.map(Duration::from_millis));
    let wait = deadline.map_or(WAIT, |deadline| deadline.saturating_add(AFTER_DEADLINE));
    session.reporter.line(format_args!(
        "waiting up to {} for {} to leave {name}",
        duration(wait),
        count(started.vms, "VM")
    ));
    let staying = started.staying.iter().map(|staying| {
        let text = format!("{} stays for now: {}", staying.vm, cell(&staying.reason));
        VmLine { vm: &staying.vm, node: "", text }
    });
    for line in condense_equal(staying.collect(), session.out.wide) {
        session.reporter.line(line);
    }
    let mut progress = DrainProgress {
        node: &name,
        has_deadline: deadline.is_some(),
        seen: BTreeMap::new(),
        vms: usize::try_from(started.vms).unwrap_or(usize::MAX),
        repeats: Repeats::new(session.out.wide),
        blocked_polls: 0,
    };
    let end = tokio::time::timeout(wait, progress.follow(session)).await.unwrap_or(Ok(End::TimedOut))?;
    progress.sum_up(session);
    let result = match end {
        End::Empty => {
            let result = cordon::submit(session, &request).await?;
            SetAdmissionResponse { vms: 0, staying: Vec::new(), ..result }
        }
        End::Cancelled(state) => {
            return Err(Failure::unfinished(format!("the drain was cancelled: {name} is now {state}")));
        }
        // Repeating the drain request with the same ID changes nothing, and returns why the remaining VMs cannot move.
        End::Blocked | End::TimedOut => cordon::submit(session, &request).await?,
    };
    if result.vms == 0 {
        return await_copies(session, request, result).await;
    }
    Ok(Drained { result, is_blocked: matches!(end, End::Blocked) })
}

/// Waits until other hosts have the closures that only the emptied node has.
async fn await_copies(
    session: &mut Session<'_>,
    request: SetAdmissionRequest,
    mut result: SetAdmissionResponse,
) -> Result<Drained> {
    let request = SetAdmissionRequest { wait_ms: millis(COPY_POLL), ..request };
    let deadline = Instant::now() + WAIT;
    let mut shown = Vec::new();
    while result.copying && Instant::now() < deadline {
        let mut lines = Vec::new();
        for copy in result.sole_copies.iter().filter(|copy| !shown.contains(*copy)) {
            let vm = &copy.vm;
            let node = &result.node;
            let reason = cell(&copy.reason);
            let text = format!("waiting for a copy of the closure of {vm}, which only {node} has: {reason}");
            lines.push(VmLine { vm, node: "", text });
        }
        for line in condense_equal(lines, session.out.wide) {
            session.reporter.line(line);
        }
        shown.clone_from(&result.sole_copies);
        result = cordon::submit(session, &request).await?;
    }
    Ok(Drained { result, is_blocked: false })
}

struct DrainProgress<'a> {
    node: &'a str,
    has_deadline: bool,
    /// The last state of each VM that was on the draining node.
    seen: BTreeMap<String, Vm>,
    /// The number of VMs that were on the node at first.
    vms: usize,
    repeats: Repeats,
    blocked_polls: u32,
}

impl DrainProgress<'_> {
    async fn follow(&mut self, session: &mut Session<'_>) -> Result<End> {
        session.survive_restarts();
        loop {
            match self.poll(session).await {
                Ok(Some(end)) => return Ok(end),
                Ok(None) => {}
                // Keep waiting after a temporary error: reads fail during a leader election, but the drain continues.
                Err(failure) if failure.is_temporary() => self.blocked_polls = 0,
                Err(failure) => return Err(failure),
            }
            tokio::time::sleep(session.poll_interval).await;
        }
    }

    async fn poll(&mut self, session: &mut Session<'_>) -> Result<Option<End>> {
        let node = node::find(session, self.node, false).await?;
        let vms = vm::read_all(session, None, false).await?.vms;
        for vm in &vms {
            self.report(session, vm);
        }
        if node.vms == 0 {
            return Ok(Some(End::Empty));
        }
        if matches!(node.state, "ready" | "cordoned") {
            return Ok(Some(End::Cancelled(node.state)));
        }
        let is_blocked = !self.has_deadline && self.is_blocked(session, &vms).await?;
        self.blocked_polls = if is_blocked { self.blocked_polls + 1 } else { 0 };
        Ok((self.blocked_polls >= BLOCKED_POLLS).then_some(End::Blocked))
    }

    /// Prints the status changes of a VM that is on the draining node, or was on it earlier in this drain.
    fn report(&mut self, session: &mut Session<'_>, vm: &Vm) {
        if !vm.occupies(self.node) && !self.seen.contains_key(&vm.vm) {
            return;
        }
        let line = vm.progress();
        let last = self.seen.insert(vm.vm.clone(), vm.clone());
        let is_new = last.map_or(vm.status == "stopping", |last| last.progress().text != line.text);
        if is_new && let Some(text) = self.repeats.stage(line, self.vms) {
            session.reporter.line(text);
        }
    }

    /// The progress of many VMs names only a few. A deadline may have stopped the others, so this says where all are.
    fn sum_up(&self, session: &mut Session<'_>) {
        if !self.repeats.condenses(self.vms) {
            return;
        }
        let gone = self.seen.values().filter(|vm| !vm.occupies(self.node));
        let groups = alike::group_always(gone.collect(), |vm| vm.status.to_owned());
        for group in groups {
            let vms: Vec<_> = [group.first].iter().chain(&group.others).map(|vm| vm.vm.as_str()).collect();
            let (node, status) = (self.node, group.first.status);
            let names = alike::abridge(&vms);
            session
                .reporter
                .line(format_args!("{} left {node}, now {status}: {names}", count(vms.len(), "VM")));
        }
    }

    async fn is_blocked(&self, session: &Session<'_>, vms: &[Vm]) -> Result<bool> {
        let mut is_any_left = false;
        for vm in vms.iter().filter(|vm| vm.occupies(self.node)) {
            // A VM that runs to completion (a task) leaves the draining node when it finishes.
            let is_leaving = matches!(vm.status, "stopping" | "deleting") || spec::is_task(&vm.spec);
            if is_leaving || destination(session, vm, self.node).await?.is_ok() {
                return Ok(false);
            }
            is_any_left = true;
        }
        Ok(is_any_left)
    }
}

/// Asks the scheduler for the best host for the VM other than the draining `node`, or else for the reason that it stays.
async fn destination(session: &Session<'_>, vm: &Vm, node: &str) -> Result<Result<String, String>> {
    if spec::is_task(&vm.spec) {
        return Ok(Err("a task runs until it finishes or the deadline expires".to_owned()));
    }
    let request = ExplainVmRequest { vm: vm.vm.clone(), stale: false };
    let verdicts = session.vms().explain(call(request)).await?.into_inner().verdicts;
    let shows_all = session.out.wide || session.format == Format::Json;
    Ok(drain_target(verdicts, node, shows_all))
}

/// Runs `node drain --dry-run`, which shows where each VM of the node would move.
pub(super) async fn preview(session: &mut Session<'_>, name: &str) -> Result {
    let name = node::find(session, name, false).await?.node;
    let mut moves = Vec::new();
    for vm in vm::read_all(session, None, false).await?.vms.iter().filter(|vm| vm.occupies(&name)) {
        moves.push((vm.vm.clone(), destination(session, vm, &name).await?));
    }
    if moves.iter().filter(|(_, to)| to.is_ok()).count() > 1 {
        session
            .reporter
            .line("note: each VM is planned on its own, so they may not all fit on the same host");
    }
    let entries =
        moves.iter().map(|(vm, to)| json!({ "vm": vm, "to": to.as_ref().ok(), "reason": to.as_ref().err() }));
    let lines = moves.iter().map(|(vm, to)| {
        let text = match to {
            Ok(to) => format!("{vm} would move to {to}"),
            Err(reason) => format!("{vm} would stay: {}", cell(reason)),
        };
        VmLine { vm, node: "", text }
    });
    session.print(&json!({ "node": name, "dryRun": true, "moves": entries.collect::<Vec<_>>() }), |out| {
        writeln!(out, "{name}: would be drained, {}", count(moves.len(), "VM"))?;
        write_indented(out, lines.collect())
    })
}
