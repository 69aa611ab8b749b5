//! Runs one call for each VM of `vm start`, `stop`, `restart` or `delete`, and reports progress while they wait.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_api::view::{count, duration};
use blixard_model::alike::{self, Alike};
use blixard_model::{TenantName, VmId};
use clap::Args;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::Status;

use crate::args::selector::Selector;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::repeats::{Repeats, VmLine, write_condensed};
use crate::output::{Format, json};
use crate::resources::group::Group;
use crate::resources::spec;
use crate::resources::vm::{self, Vm};
use crate::session::Session;

/// How long stopping a VM may take, in addition to the VM's own stop timeout.
const STOP_WAIT: Duration = Duration::from_mins(1);
/// Maximum number of per-VM calls in flight. Each holds an HTTP/2 stream while it waits.
const PARALLEL_MAX: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    /// VMs or groups: `tenant/name`, or `name` in your only tenant or in `default`.
    #[arg(value_name = "VM", required_unless_present = "selector", conflicts_with = "selector")]
    pub(crate) vms: Vec<VmId>,
    /// Select VMs by labels instead of names: `KEY=VALUE`, `KEY!=VALUE`, `KEY` or `!KEY`, joined by commas.
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Vec<Selector>,
    /// Apply the selector only to this tenant's VMs, instead of all tenants.
    #[arg(long, value_name = "TENANT", conflicts_with = "vms")]
    pub(crate) tenant: Option<TenantName>,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Whether the only name has turned out to be that of a group.
    #[arg(skip)]
    pub(crate) names_group: bool,
}

impl ChangeArgs {
    /// The VM, if the command line names exactly one. The command's JSON output is then an object instead of a list.
    pub(crate) fn single(&self) -> Option<&VmId> {
        if self.vms.len() == 1 && !self.names_group { self.vms.first() } else { None }
    }
}

pub(super) struct Target {
    pub(super) id: VmId,
    /// The group of a replica; `None` if the VM was not looked up.
    pub(super) group: Option<String>,
    /// The VM's graceful shutdown timeout (`stopTimeoutMs` in its spec); zero if the VM was not looked up.
    stop_timeout: Duration,
    /// `health.deadlineMs` in its spec; zero if the VM was not looked up.
    pub(super) health_deadline: Duration,
}

impl Target {
    fn of(vm: &Vm) -> Result<Self> {
        let id = vm.vm.parse::<VmId>().map_err(Failure::internal)?;
        Ok(Self {
            id,
            group: vm.group.clone(),
            stop_timeout: spec::stop_timeout(&vm.spec),
            health_deadline: spec::health_deadline(&vm.spec),
        })
    }

    pub(super) fn stop_wait(&self) -> Duration {
        STOP_WAIT.saturating_add(self.stop_timeout)
    }
}

/// Finds the VMs that a command acts on. Several names are all looked up first, so that a typo in one of them changes
/// nothing.
pub(super) async fn resolve(session: &Session<'_>, args: &ChangeArgs, waits: bool) -> Result<Vec<Target>> {
    if args.vms.is_empty() {
        return select(session, args.tenant.as_ref(), &args.selector).await;
    }
    if !waits && let Some(id) = args.single() {
        let unknown = Duration::ZERO;
        return Ok(vec![Target {
            id: id.clone(),
            group: None,
            stop_timeout: unknown,
            health_deadline: unknown,
        }]);
    }
    let mut targets: Vec<Target> = Vec::new();
    for id in &args.vms {
        if targets.iter().all(|target| target.id != *id) {
            let mut named = targets_named(session, args, id).await?;
            named.retain(|found| targets.iter().all(|target| target.id != found.id));
            targets.extend(named);
        }
    }
    Ok(targets)
}

/// Finds the VMs whose labels match. Fails if there are none.
pub(super) async fn select(
    session: &Session<'_>,
    tenant: Option<&TenantName>,
    selector: &[Selector],
) -> Result<Vec<Target>> {
    let all = vm::read_all(session, tenant, false).await?.vms;
    let selected = all.iter().filter(|vm| Selector::all_match(selector, &spec::labels(&vm.spec)));
    let targets: Vec<Target> = selected.map(Target::of).collect::<Result<_, _>>()?;
    if targets.is_empty() {
        let failure = Failure::new(ErrorKind::NotFound, "no VM matches the selector");
        return Err(failure.hint("show the labels with `blixard vm list -o wide`"));
    }
    Ok(targets)
}

/// Returns the VM with this name, or the replicas of the group with this name.
async fn targets_named(session: &Session<'_>, args: &ChangeArgs, name: &VmId) -> Result<Vec<Target>> {
    match vm::get(session, name, false).await {
        Ok(vm) => Ok(vec![Target::of(&vm.into())?]),
        // For a single name, `vm_command` looks for the group, because the form of the JSON output depends on it.
        Err(failure) if failure.kind == ErrorKind::NotFound && args.single().is_none() => {
            let group = Group::find(session.vms(), name).await.ok_or(failure)?;
            group.replicas.into_iter().map(|(_, vm)| Target::of(&vm.into())).collect()
        }
        Err(failure) => Err(failure),
    }
}

/// Splits VMs into rounds that each have at most one replica of every group.
pub(super) fn rounds(targets: Vec<Target>) -> Vec<Vec<Target>> {
    let mut rounds: BTreeMap<usize, Vec<Target>> = BTreeMap::new();
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for target in targets {
        let round = target
            .group
            .clone()
            .map_or(0, |group| *seen.entry(group).and_modify(|last| *last += 1).or_insert(0));
        rounds.entry(round).or_default().push(target);
    }
    rounds.into_values().collect()
}

/// Prints what the command waits for. `goal` is a verb, such as "stop".
pub(super) fn announce(
    session: &mut Session<'_>,
    targets: &[Target],
    wait: impl Fn(&Target) -> Duration,
    goal: &str,
) {
    let Some(longest) = targets.iter().map(wait).max().filter(|wait| !wait.is_zero()) else { return };
    let subject = match targets {
        [target] => target.id.to_string(),
        _ => count(targets.len(), "VM"),
    };
    session.reporter.line(format_args!("waiting up to {} for {subject} to {goal}", duration(longest)));
}

/// Runs `calls`, one for each VM that the command acts on, and returns their results in the same order.
pub(super) async fn call_all<T: Send + 'static>(
    session: &mut Session<'_>,
    targets: &[Target],
    calls: Vec<impl Future<Output = Result<T, Status>> + Send + 'static>,
) -> Result<Vec<Result<T, Status>>> {
    session.survive_restarts();
    let mut queued = targets.iter().zip(calls).enumerate();
    let mut running = JoinSet::new();
    let mut waiting = BTreeMap::new();
    let mut results = BTreeMap::new();
    let mut repeats = Repeats::new(session.out.wide);
    loop {
        for (index, (target, call)) in queued.by_ref().take(PARALLEL_MAX - running.len()) {
            waiting.insert(index, Waiting { id: &target.id, last_line: String::new() });
            running.spawn(async move { (index, call.await) });
        }
        let joined = tokio::select! {
            biased;
            joined = running.join_next() => joined,
            () = report_progress(session, &mut waiting, &mut repeats, targets.len()) => continue,
        };
        let Some(joined) = joined else { return Ok(results.into_values().collect()) };
        let (index, result) = joined.map_err(Failure::internal)?;
        waiting.remove(&index);
        results.insert(index, result);
    }
}

/// Turns the errors of calls into failures that name their VMs. Errors that differ only in the name become one.
pub(super) fn failures(errors: Vec<(String, Status)>, verb: &str, has_several: bool) -> Vec<Failure> {
    let describe = |group: Alike<(String, Status)>| {
        let (vm, status) = group.first;
        if group.others.is_empty() && (!has_several || status.message().contains(&vm)) {
            return Failure::from(status);
        }
        let names: Vec<&str> =
            std::iter::once(&vm).chain(group.others.iter().map(|(vm, _)| vm)).map(String::as_str).collect();
        let subject = match names.len() {
            1 => vm.clone(),
            number => format!("{} ({})", count(number, "VM"), alike::abridge(&names)),
        };
        Failure::from(status).context(format!("cannot {verb} {subject}"))
    };
    alike::group_always(errors, |(vm, status)| status.message().replace(vm.as_str(), ""))
        .into_iter()
        .map(describe)
        .collect()
}

/// A call for one VM that is in flight, and whose progress is being reported.
struct Waiting<'a> {
    id: &'a VmId,
    /// The progress line that was printed last.
    last_line: String,
}

async fn report_progress(
    session: &mut Session<'_>,
    waiting: &mut BTreeMap<usize, Waiting<'_>>,
    repeats: &mut Repeats,
    vms: usize,
) {
    tokio::time::sleep(session.poll_interval).await;
    for Waiting { id, last_line } in waiting.values_mut() {
        // Ignore a failure to read the VM's progress. If there is a real problem, the call that changes the VM reports
        // it.
        let Ok(vm) = vm::get(session, id, true).await else { continue };
        let vm = Vm::from(vm);
        let line = vm.progress();
        if std::mem::replace(last_line, line.text.clone()) != line.text
            && let Some(text) = repeats.stage(line, vms)
        {
            session.reporter.line(text);
        }
    }
}

/// Prints the result: `lines`, or as JSON a single object for one named VM, and `{"vms": […]}` for a group, several names
/// or a selector.
pub(super) fn print<T: Serialize>(
    session: &mut Session<'_>,
    args: &ChangeArgs,
    vms: &[T],
    lines: Vec<VmLine<'_>>,
) -> Result {
    #[derive(Serialize)]
    struct List<'a, T> {
        vms: &'a [T],
    }
    if session.format == Format::Json && args.single().is_some() {
        return vms.iter().try_for_each(|vm| json::write(session.out, vm));
    }
    session.print(&List { vms }, |out| write_condensed(out, lines))
}
