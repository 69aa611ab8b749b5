//! `blixard vm list`, `show` and `history`.

use std::time::Duration;

use blixard_proto::v1::{
    Desired, GetVmRequest, ListVmsRequest, RestartVmRequest, SetDesiredRequest, VmStatus,
};
use blixard_types::VmId;

use super::{Session, call, millis, request_id, waiting_call};
use crate::args::{ChangeArgs, ListArgs, StaleArg};
use crate::error::{ErrorKind, Failure};
use crate::output::json::{self, History, ReadAt, Vm, Vms};
use crate::output::{Format, indent_below, one_line, text};

/// How long `vm start` waits. Scheduling, fetching and booting a small guest takes seconds.
const START_WAIT: Duration = Duration::from_mins(2);

/// How long `vm stop` and `vm delete` wait, in addition to the VM's own stop timeout.
const STOP_WAIT: Duration = Duration::from_mins(1);

/// A VM did not reach the requested status.
#[derive(Debug, thiserror::Error)]
#[error("vm {vm} is {status}{}", reason_suffix(reason.as_deref()))]
struct Unfinished {
    vm: String,
    status: &'static str,
    reason: Option<String>,
}

fn reason_suffix(reason: Option<&str>) -> String {
    reason.map(|reason| format!(": {}", indent_below(reason, 2))).unwrap_or_default()
}

impl From<Unfinished> for Failure {
    fn from(error: Unfinished) -> Self {
        let hint = format!("run `blixard vm show {0}` or `blixard vm logs {0}` for details", error.vm);
        Self::new(ErrorKind::Unfinished, error).hint(hint)
    }
}

pub(super) async fn list(session: &mut Session<'_>, args: ListArgs) -> Result<(), Failure> {
    let ListArgs { tenant, node, status, stale: StaleArg { stale } } = args;
    let tenant = tenant.map(|tenant| tenant.to_string()).unwrap_or_default();
    let answer = session.vms().list(call(ListVmsRequest { tenant, stale })).await?.into_inner();
    // A pending VM is on no node; its `node` is the last one that it ran on.
    let is_on = |vm: &Vm, node: &String| vm.node.as_ref() == Some(node) && vm.status != "pending";
    let is_wanted = |vm: &Vm| {
        node.as_ref().is_none_or(|node| is_on(vm, node))
            && status.as_ref().is_none_or(|status| vm.status == status)
    };
    let vms = answer.vms.into_iter().map(Vm::from).filter(is_wanted).collect();
    let vms = Vms { vms, read: ReadAt::new(answer.incarnation, answer.revision) };
    match session.format {
        Format::Json => json::write(session.out, &vms),
        Format::Table if vms.vms.is_empty() => {
            session.reporter.line("no VMs");
            Ok(())
        }
        Format::Table => Ok(text::vms(session.out, &vms.vms)?),
    }
}

pub(super) async fn show(session: &mut Session<'_>, vm: &VmId, stale: bool) -> Result<(), Failure> {
    let vm = Vm::from(get(session, vm, stale).await?);
    match session.format {
        Format::Json => json::write(session.out, &vm),
        Format::Table => Ok(text::vm(session.out, &vm)?),
    }
}

pub(super) async fn history(session: &mut Session<'_>, vm: &VmId) -> Result<(), Failure> {
    let history = History::from(Vm::from(get(session, vm, false).await?));
    match session.format {
        Format::Json => json::write(session.out, &history),
        Format::Table => Ok(text::history(session.out, &history)?),
    }
}

/// Adds a hint to a "not found" error if another tenant has a VM of the same name.
pub(super) async fn with_similar_names(session: &Session<'_>, vm: &VmId, failure: Failure) -> Failure {
    if failure.kind != ErrorKind::NotFound {
        return failure;
    }
    let Ok(answer) = session.vms().list(call(ListVmsRequest::default())).await else { return failure };
    let has_same_name = |other: &String| other.rsplit('/').next() == Some(vm.name().as_str());
    let others = answer.into_inner().vms.into_iter().map(|other| other.vm).filter(has_same_name);
    let others: Vec<String> = others.collect();
    if others.is_empty() { failure } else { failure.hint(format!("did you mean {}?", others.join(", "))) }
}

pub(super) async fn get(
    session: &Session<'_>,
    vm: &VmId,
    stale: bool,
) -> Result<blixard_proto::v1::Vm, Failure> {
    Ok(session.vms().get(call(GetVmRequest { vm: vm.to_string(), stale })).await?.into_inner())
}

pub(super) async fn start(session: &mut Session<'_>, args: &ChangeArgs) -> Result<(), Failure> {
    let wait = if args.no_wait { Duration::ZERO } else { START_WAIT };
    set_desired(session, args, Desired::Running, wait).await
}

pub(super) async fn stop(session: &mut Session<'_>, args: &ChangeArgs) -> Result<(), Failure> {
    let wait = stop_wait(session, args).await?;
    set_desired(session, args, Desired::Stopped, wait).await
}

/// The wait for a shutdown, which includes the spec's `stopTimeoutMs`.
pub(super) async fn stop_wait(session: &Session<'_>, args: &ChangeArgs) -> Result<Duration, Failure> {
    if args.no_wait {
        return Ok(Duration::ZERO);
    }
    let vm = Vm::from(get(session, &args.vm.vm, false).await?);
    let own = vm.spec.get("stopTimeoutMs").and_then(serde_json::Value::as_u64).unwrap_or_default();
    Ok(STOP_WAIT.saturating_add(Duration::from_millis(own)))
}

async fn set_desired(
    session: &mut Session<'_>,
    args: &ChangeArgs,
    desired: Desired,
    wait: Duration,
) -> Result<(), Failure> {
    let request = SetDesiredRequest {
        request_id: request_id()?.to_vec().into(),
        vm: args.vm.vm.to_string(),
        desired: desired.into(),
        wait_ms: millis(wait),
    };
    announce(session, args, wait);
    let answer = session.vms().set_desired(waiting_call(request, wait)).await?.into_inner();
    changed(session, args, answer, desired)
}

/// Waits for both the shutdown and the next start.
pub(super) async fn restart(session: &mut Session<'_>, args: &ChangeArgs) -> Result<(), Failure> {
    let stop = stop_wait(session, args).await?;
    let wait = if args.no_wait { stop } else { stop.saturating_add(START_WAIT) };
    let request = RestartVmRequest {
        request_id: request_id()?.to_vec().into(),
        vm: args.vm.vm.to_string(),
        wait_ms: millis(wait),
    };
    announce(session, args, wait);
    let answer = session.vms().restart(waiting_call(request, wait)).await?.into_inner();
    changed(session, args, answer, Desired::Running)
}

fn is_task(vm: &blixard_proto::v1::Vm) -> bool {
    let spec = serde_json::from_str::<serde_json::Value>(&vm.spec).unwrap_or_default();
    spec.get("kind").is_some_and(|kind| kind == "task")
}

/// Prints the result of a change.
fn changed(
    session: &mut Session<'_>,
    args: &ChangeArgs,
    answer: blixard_proto::v1::Vm,
    desired: Desired,
) -> Result<(), Failure> {
    let there = match desired {
        Desired::Stopped => answer.status == i32::from(VmStatus::Stopped),
        // A task has no health check.
        _ if is_task(&answer) => {
            [VmStatus::Running, VmStatus::Succeeded].map(i32::from).contains(&answer.status)
        }
        _ => answer.status == i32::from(VmStatus::Healthy),
    };
    if !answer.kill_reason.is_empty() {
        let reason = one_line(&answer.kill_reason);
        session.reporter.line(format_args!("warning: {} was {reason}", answer.vm));
    }
    let vm = Vm::from(answer);
    let done = there || args.no_wait;
    let written = match session.format {
        Format::Json => json::write(session.out, &vm),
        Format::Table if done => {
            let on = vm.node.as_ref().filter(|_| desired == Desired::Running);
            let on = on.map(|node| format!(" on {node}")).unwrap_or_default();
            writeln!(session.out, "{}: {}{on}", vm.vm, vm.status).map_err(Failure::from)
        }
        Format::Table => Ok(()),
    };
    // A failed change takes precedence over an error in writing the output.
    if done { written } else { Err(Unfinished { vm: vm.vm, status: vm.status, reason: vm.reason }.into()) }
}

pub(super) fn announce(session: &mut Session<'_>, args: &ChangeArgs, wait: Duration) {
    if !args.no_wait {
        session.reporter.line(format_args!("waiting up to {} s for {}", wait.as_secs(), args.vm.vm));
    }
}
