//! `blixard vm start`, `stop` and `restart`.

use std::collections::BTreeSet;
use std::time::Duration;

use blixard_api::v1::{self, Desired, RestartVmRequest, SetDesiredRequest};
use blixard_api::view::{indent_below, one_line};
use tonic::Status;

use super::targets::{self, ChangeArgs, Target};
use crate::error::{Failure, Result};
use crate::output::Out;
use crate::output::repeats::VmLine;
use crate::resources::spec;
use crate::resources::vm::Vm;
use crate::session::{Session, millis, request_id, waiting_call};

/// How long the command waits for a VM to start. Scheduling, fetching and booting a small guest takes seconds.
const START_WAIT: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Start,
    Stop,
    /// Stop the VM without a graceful shutdown (`vm stop --force`).
    Kill,
    Restart,
}

impl Action {
    fn wait(self, target: &Target) -> Duration {
        let start = START_WAIT.max(target.health_deadline);
        match self {
            Self::Start => start,
            Self::Stop | Self::Kill => target.stop_wait(),
            Self::Restart => target.stop_wait().saturating_add(start),
        }
    }

    const fn verb(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop | Self::Kill => "stop",
            Self::Restart => "restart",
        }
    }

    const fn stops(self) -> bool {
        matches!(self, Self::Stop | Self::Kill)
    }

    fn is_done(self, vm: &Vm) -> bool {
        match self {
            Self::Stop | Self::Kill => vm.status == "stopped",
            // A VM that runs to completion (a task) has no health check, so it counts as started once it runs.
            _ if spec::is_task(&vm.spec) => matches!(vm.status, "running" | "succeeded"),
            _ => vm.status == "healthy",
        }
    }
}

pub(super) async fn run(session: &mut Session<'_>, args: &ChangeArgs, action: Action) -> Result {
    let targets = targets::resolve(session, args, !args.no_wait).await?;
    let rounds = if action == Action::Restart {
        check_restart(args, &targets)?;
        targets::rounds(targets)
    } else {
        vec![targets]
    };
    let is_done = |vm: &&Vm| args.no_wait || action.is_done(vm);
    let mut vms = Vec::new();
    let mut errors = Vec::new();
    let mut skipped: Vec<String> = Vec::new();
    // The groups with a replica that did not come back. Restarting more of their replicas could stop them all.
    let mut halted: BTreeSet<String> = BTreeSet::new();
    for mut round in rounds {
        let is_halted =
            |target: &mut Target| target.group.as_ref().is_some_and(|group| halted.contains(group));
        skipped.extend(round.extract_if(.., is_halted).map(|target| target.id.to_string()));
        let results = change_all(session, &round, action, args.no_wait).await?;
        for (target, result) in round.into_iter().zip(results) {
            if !result.as_ref().is_ok_and(|vm| is_done(&vm)) {
                halted.extend(target.group);
            }
            match result {
                Ok(vm) => vms.push(vm),
                Err(status) => errors.push((target.id.to_string(), status)),
            }
        }
    }
    let has_several = errors.len() + vms.len() > 1;
    let mut failures = targets::failures(errors, action.verb(), has_several);
    failures.extend(vms.iter().filter(|vm| !is_done(vm)).map(|vm| unfinished(vm, action)));
    if !skipped.is_empty() {
        let warning =
            format!("not restarted, because another replica is not healthy: {}", skipped.join(", "));
        session.reporter.warning(warning);
    }
    let lines = vms.iter().filter(is_done).map(|vm| result_line(session.out, vm, action)).collect();
    let written = targets::print(session, args, &vms, lines);
    // A failure to start or stop a VM takes precedence over an error in writing the output.
    Failure::all(failures).and(written)
}

fn result_line<'a>(out: &Out<'_>, vm: &'a Vm, action: Action) -> VmLine<'a> {
    let node = vm.node.as_deref().unwrap_or_default();
    let on = if node.is_empty() || action.stops() { String::new() } else { format!(" on {node}") };
    VmLine { vm: &vm.vm, node, text: format!("{}: {}{on}", vm.vm, out.status(vm.status)) }
}

/// Rejects `--no-wait` for a group, whose replicas would then all be down at once.
fn check_restart(args: &ChangeArgs, targets: &[Target]) -> Result {
    let is_named = |group: &&String| args.vms.iter().any(|name| name.to_string() == **group);
    match targets.iter().filter_map(|target| target.group.as_ref()).find(is_named) {
        Some(group) if args.no_wait => {
            let text =
                format!("--no-wait cannot restart the group {group}, whose replicas restart one at a time");
            Err(Failure::usage(text).hint("remove `--no-wait`, or name the replicas"))
        }
        _ => Ok(()),
    }
}

/// Changes all of `targets` at the same time, and returns their results in the same order.
async fn change_all(
    session: &mut Session<'_>,
    targets: &[Target],
    action: Action,
    no_wait: bool,
) -> Result<Vec<Result<Vm, Status>>> {
    let wait = |target: &Target| if no_wait { Duration::ZERO } else { action.wait(target) };
    let calls = targets.iter().map(|target| request(session, action, target, wait(target)));
    let calls = calls.collect::<Result<_, _>>()?;
    targets::announce(session, targets, wait, action.verb());
    let results = targets::call_all(session, targets, calls).await?;
    for vm in results.iter().flatten().filter(|vm| !vm.kill_reason.is_empty() && action != Action::Kill) {
        session.reporter.warning(format_args!("{} was {}", vm.vm, one_line(&vm.kill_reason)));
    }
    Ok(results.into_iter().map(|result| result.map(Vm::from)).collect())
}

fn request(
    session: &Session<'_>,
    action: Action,
    target: &Target,
    wait: Duration,
) -> Result<impl Future<Output = Result<v1::Vm, Status>> + use<>> {
    let mut client = session.vms();
    let request_id = request_id()?;
    let vm = target.id.to_string();
    let wait_ms = millis(wait);
    Ok(async move {
        let response = if action == Action::Restart {
            client.restart(waiting_call(RestartVmRequest { request_id, vm, wait_ms }, wait)).await
        } else {
            let desired = if action == Action::Start { Desired::Running } else { Desired::Stopped }.into();
            let request =
                SetDesiredRequest { request_id, vm, desired, wait_ms, force: action == Action::Kill };
            client.set_desired(waiting_call(request, wait)).await
        };
        response.map(tonic::Response::into_inner)
    })
}

fn unfinished(vm: &Vm, action: Action) -> Failure {
    let name = &vm.vm;
    let reason = vm.reason.as_ref().map_or_default(|reason| format!(": {}", indent_below(reason, 2)));
    let message = match vm.status {
        "failed" => format!("VM {name} failed to {}{reason}", action.verb()),
        status => format!("VM {name} is {status}{reason}"),
    };
    let hint = if vm.status == "pending" {
        format!("it starts as soon as a node is eligible; see `blixard vm explain {name}`")
    } else {
        format!("run `blixard vm show {name}` or `blixard vm logs {name}` for details")
    };
    Failure::unfinished(message).hint(hint)
}
