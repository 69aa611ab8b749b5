//! Table tests of the next step. [`model`] tests the steps in combination.

mod arrival;
mod fetching;
mod health;
mod model;
mod preparing;
mod roots;
mod standby;
mod stops;
mod switch;
mod tasks;
mod unreadable;
mod volumes;

use super::*;
use crate::fixture::{closure, failed, observed_unit as unit, run_intent, running, spec, starting, vm};
use crate::model::HealthStatus;
use crate::ports::units::UnitState;
use crate::vm::state::exit::ProcessExit;

const STOP_REQUESTED: &str = "make sure that 0 at 1 has ended: stopped on request";

/// An assignment to run this generation.
fn run(epoch: u64, generation: u64) -> Assignment {
    run_with(epoch, generation, |_| {})
}

fn run_with(epoch: u64, generation: u64, change: impl FnOnce(&mut RunIntent)) -> Assignment {
    let mut run = run_intent(generation, spec(100));
    change(&mut run);
    Assignment { epoch: Epoch(epoch), intent: Intent::Run(Box::new(run)) }
}

fn stop(epoch: u64) -> Assignment {
    Assignment { epoch: Epoch(epoch), intent: Intent::Stop }
}

fn active(epoch: u64, generation: u64) -> ObservedUnit {
    unit(epoch, generation, UnitState::Active)
}

fn gone() -> UnitState {
    UnitState::Ended { result: "exit-code".to_owned() }
}

fn nothing() -> VmMemory {
    VmMemory::default()
}

fn started(epoch: u64, generation: u64) -> VmMemory {
    let at = BootMillis(0);
    let started = Started { epoch: Epoch(epoch), generation: GenerationNumber(generation), at };
    VmMemory { running: Some(started), ..nothing() }
}

/// Memory of how this epoch ended.
fn ended(epoch: u64, generation: u64) -> VmMemory {
    let epoch = Epoch(epoch);
    let generation = GenerationNumber(generation);
    VmMemory { ended: Some(Ended::failed(epoch, generation, "boom".to_owned())), ..nothing() }
}

fn prepared(epoch: u64, generation: u64, outcome: Option<PrefetchOutcome>) -> VmMemory {
    let prefetch = Prefetch { epoch: Epoch(epoch), generation: GenerationNumber(generation), outcome };
    VmMemory { prefetch: Some(prefetch), ..nothing() }
}

fn acknowledged(memory: VmMemory, epoch: u64, report: VmReport) -> VmMemory {
    VmMemory { acknowledged: Some((Epoch(epoch), report)), ..memory }
}

fn shown_report(report: &VmReport) -> String {
    match report {
        VmReport::Fetching { generation } => format!("fetching {generation}"),
        VmReport::Preparing { generation, last_error: None } => format!("preparing {generation}"),
        VmReport::Preparing { generation, last_error: Some(reason) } => {
            format!("preparing {generation}, failed: {reason}")
        }
        VmReport::Diagnosed { diagnosis, .. } => format!("open ports {:?}", diagnosis.open_ports),
        VmReport::Prefetched { generation, last_error: None } => format!("copied {generation}"),
        VmReport::Prefetched { generation, last_error: Some(reason) } => {
            format!("no copy of {generation}: {reason}")
        }
        VmReport::Starting { generation } => format!("starting {generation}"),
        VmReport::Running { generation, health } => match health {
            HealthStatus::Pending => format!("running {generation}, pending"),
            HealthStatus::Healthy => format!("running {generation}, healthy"),
            HealthStatus::Unhealthy { reason } => format!("running {generation}, unhealthy: {reason}"),
        },
        VmReport::Stopped => "stopped".to_owned(),
        VmReport::FilesGone => "files gone".to_owned(),
        VmReport::VolumeGone { volume } => format!("{volume} gone"),
        VmReport::Succeeded { generation } => format!("succeeded {generation}"),
        VmReport::Failed { generation, reason } => format!("failed {generation}: {reason}"),
        VmReport::HostFailed { generation, reason } => format!("host failed {generation}: {reason}"),
    }
}

fn shown_cause(cause: &StopCause) -> String {
    match cause {
        StopCause::Orphan => "stop the orphan".to_owned(),
        StopCause::Withdrawn => "stop what is withdrawn".to_owned(),
        StopCause::Replaced => "stop what is replaced".to_owned(),
        StopCause::Ended(Ended { epoch, generation, exit: Exit::Succeeded, .. }) => {
            format!("make sure that nothing is left of {generation} at {epoch}, which has succeeded")
        }
        StopCause::Ended(Ended { epoch, generation, reason, .. }) => {
            format!("make sure that {generation} at {epoch} has ended: {reason}")
        }
    }
}

fn shown(plan: &HostPlan) -> String {
    let actions = plan.actions.values().map(|action| match action {
        Action::Fetch { epoch, run } => format!("fetch {} at {epoch}", run.generation),
        Action::Prefetch { epoch, wanted, fetch } => {
            let verb = if *fetch { "fetch" } else { "root" };
            format!("{verb} {} at {epoch} beside what runs", wanted.generation)
        }
        Action::Switch { record, .. } => {
            format!("switch to {} as number {}", record.generation, record.number)
        }
        Action::CancelFetch => "fetch no more".to_owned(),
        Action::CancelStart => "start no more".to_owned(),
        Action::Start { epoch, run } => format!("start {} at {epoch}", run.generation),
        Action::Receive { epoch, run } => format!("receive {} at {epoch}", run.generation),
        Action::Activate { epoch } => format!("activate {epoch}"),
        Action::Stop(cause) => shown_cause(cause),
        Action::Shutdown { ask, cause, .. } => {
            format!("ask {} for {} ms, {}", ask.main_pid, ask.timeout_ms, shown_cause(cause))
        }
        Action::Probe(run) => format!("probe {}", run.generation),
        Action::Discard { epoch } => format!("discard after {epoch}"),
        Action::DeleteVolume { volume, instance } => format!("delete {volume} of {instance}"),
        Action::Report { epoch, report } => format!("report at {epoch}: {}", shown_report(report)),
    });
    let obsolete = plan.obsolete.iter().map(|_| "prepare no more".to_owned());
    let again = plan.again_at.map(|at| format!("wait until {}", at.0));
    let words: Vec<_> = obsolete.chain(actions).chain(again).collect();
    if words.is_empty() { "wait".to_owned() } else { words.join(", ") }
}

/// Checks the next step of one VM at `now`.
#[track_caller]
fn check_at(
    now: u64,
    assignment: Option<Assignment>,
    unit: Option<ObservedUnit>,
    memory: VmMemory,
    expected: &str,
) {
    let vm = vm("web");
    let assignments = assignment.map(|assignment| (vm.clone(), assignment)).into_iter().collect();
    let granted = AssignmentSet { assignments, ..AssignmentSet::default() };
    let units = unit.map(|unit| (vm.clone(), unit)).into_iter().collect();
    let plan = plan(&granted, &units, &BTreeMap::from([(vm, memory)]), BootMillis(now));
    assert_eq!(shown(&plan), expected);
}

#[track_caller]
fn check(assignment: Option<Assignment>, unit: Option<ObservedUnit>, memory: VmMemory, expected: &str) {
    check_at(0, assignment, unit, memory, expected);
}

#[test]
fn unassigned_unit_is_stopped_without_report() {
    for state in [UnitState::Activating, UnitState::Active, UnitState::Deactivating, gone()] {
        check(None, Some(unit(1, 1, state)), started(1, 1), "stop the orphan");
    }
    let unreadable = ObservedUnit { epoch: None, generation: None, ..active(1, 1) };
    check(None, Some(unreadable), nothing(), "stop the orphan");
    check(None, None, ended(1, 1), "wait");
    check(None, None, nothing(), "wait");
}

#[test]
fn start_is_reported_before_it_happens() {
    let check = |epoch, generation, memory: VmMemory| {
        let reported = format!("report at {epoch}: starting {generation}");
        check(Some(run(epoch, generation)), None, memory.clone(), &reported);
        let announced = acknowledged(memory, epoch, starting(generation));
        let start = format!("start {generation} at {epoch}");
        super::tests::check(Some(run(epoch, generation)), None, announced, &start);
    };
    check(1, 1, nothing());
    check(2, 3, nothing());
    // The result of an earlier epoch or generation does not affect this one.
    check(2, 1, started(1, 1));
    check(2, 1, ended(1, 1));
    check(2, 1, acknowledged(ended(1, 1), 1, failed(1, "boom")));
    check(2, 1, acknowledged(nothing(), 1, starting(1)));
    check(1, 2, acknowledged(started(1, 1), 1, starting(1)));
}

#[test]
fn ended_run_is_reported_and_never_restarted() {
    let sure = "make sure that 1 at 1 has ended: the VM exited with result `exit-code`";
    check(Some(run(1, 1)), Some(unit(1, 1, gone())), started(1, 1), sure);
    let sure = "make sure that 1 at 1 has ended: the VM exited";
    check(Some(run(1, 1)), None, started(1, 1), sure);
    check(Some(run(1, 1)), None, ended(1, 1), "report at 1: failed 1: boom");
    let known = acknowledged(ended(1, 1), 1, failed(1, "boom"));
    check(Some(run(1, 1)), None, known.clone(), "wait");
    // Not even for another generation, because the epoch has ended.
    check(Some(run(1, 2)), None, ended(1, 1), "report at 1: failed 1: boom");
    check(Some(run(1, 2)), None, known, "wait");
}

#[test]
fn unit_of_ended_epoch_is_stopped() {
    check(Some(run(1, 1)), Some(active(1, 1)), ended(1, 1), "stop what is withdrawn");
    check(Some(stop(1)), Some(active(1, 1)), ended(1, 1), "stop what is withdrawn");
}

#[test]
fn stop_completes_before_it_is_reported() {
    for state in [UnitState::Activating, UnitState::Active, UnitState::Deactivating, gone()] {
        check(Some(stop(1)), Some(unit(1, 1, state)), started(1, 1), STOP_REQUESTED);
    }
    // Also without a unit, because the daemon may have restarted during a stop.
    check(Some(stop(1)), None, nothing(), STOP_REQUESTED);
    check(Some(stop(2)), Some(active(1, 1)), ended(1, 0), &STOP_REQUESTED.replace("at 1", "at 2"));
    check(Some(stop(1)), None, ended(1, 0), "report at 1: stopped");
    check(Some(stop(1)), None, ended(1, 1), "report at 1: stopped");
    check(Some(stop(1)), None, acknowledged(ended(1, 0), 1, VmReport::Stopped), "wait");
    check(Some(stop(2)), None, acknowledged(ended(2, 0), 1, VmReport::Stopped), "report at 2: stopped");
}

#[test]
fn stopped_vm_never_restarts_at_same_epoch() {
    // The report may be in flight, and the next epoch may run elsewhere.
    check(Some(run(1, 1)), None, ended(1, 0), "report at 1: stopped");
    check(Some(run(1, 1)), None, acknowledged(ended(1, 0), 1, VmReport::Stopped), "wait");
    let next = acknowledged(ended(1, 0), 1, VmReport::Stopped);
    check(Some(run(2, 1)), None, next, "report at 2: starting 1");
    // Not even if the last acknowledged report announced this same start.
    let announced = acknowledged(ended(1, 0), 1, starting(1));
    check(Some(run(1, 1)), None, announced, "report at 1: stopped");
}

#[test]
fn stale_unit_is_replaced_unless_prefetch_comes_first() {
    for state in [UnitState::Activating, UnitState::Active, UnitState::Deactivating, gone()] {
        for (epoch, generation) in [(1, 2), (2, 1), (3, 2), (2, 3), (3, 3)] {
            let other = unit(epoch, generation, state.clone());
            let stopped = epoch != 2 || !other.is_up();
            let next = if stopped { "stop what is replaced" } else { "root 2 at 2 beside what runs" };
            check(Some(run(2, 2)), Some(other), started(epoch, generation), next);
        }
    }
    let no_epoch = ObservedUnit { epoch: None, ..active(1, 1) };
    check(Some(run(1, 1)), Some(no_epoch), nothing(), "stop what is replaced");
    let no_generation = ObservedUnit { generation: None, ..active(1, 1) };
    check(Some(run(1, 1)), Some(no_generation), nothing(), "stop what is replaced");
}

#[test]
fn existing_unit_is_adopted_unchanged() {
    check(Some(run(1, 1)), Some(active(1, 1)), nothing(), "report at 1: running 1, pending");
    let starts = unit(1, 1, UnitState::Activating);
    check(Some(run(1, 1)), Some(starts), nothing(), "report at 1: running 1, pending");
    check(Some(run(1, 1)), Some(unit(1, 1, UnitState::Deactivating)), started(1, 1), "wait");
}

#[test]
fn only_unacknowledged_reports_are_sent() {
    let pending = running(1, HealthStatus::Pending);
    let known = |epoch, report| acknowledged(started(1, 1), epoch, report);
    let assigned = || Some(run(1, 1));
    let seen = || Some(active(1, 1));
    check(assigned(), seen(), known(1, pending.clone()), "wait until 120000");
    let reported = "report at 1: running 1, pending";
    check(assigned(), seen(), known(0, pending), reported);
    check(assigned(), seen(), known(1, starting(1)), reported);
    check(assigned(), seen(), known(1, running(2, HealthStatus::Pending)), reported);
    check(assigned(), seen(), known(1, running(1, HealthStatus::Healthy)), reported);
}

#[test]
fn busy_vm_gets_no_action() {
    for assignment in [None, Some(run(1, 1)), Some(run(2, 1)), Some(stop(1))] {
        for seen in [None, Some(active(1, 1)), Some(unit(1, 1, gone()))] {
            for memory in [nothing(), started(1, 1), ended(1, 1)] {
                let busy = VmMemory { work: Work::Busy, ..memory };
                check(assignment.clone(), seen.clone(), busy, "wait");
            }
        }
    }
}

#[test]
fn vms_are_planned_independently_with_earliest_wakeup() {
    let names = ["a", "b", "c", "d"];
    let assignments = BTreeMap::from([(vm("a"), run(1, 1)), (vm("b"), run(1, 1)), (vm("c"), run(1, 1))]);
    let granted = AssignmentSet { assignments, ..AssignmentSet::default() };
    let seen = |name: &str| (vm(name), ObservedUnit { vm: vm(name), ..active(1, 1) });
    let units = BTreeMap::from([seen("b"), seen("c"), seen("d")]);
    let known = |at| {
        let mut memory = acknowledged(started(1, 1), 1, running(1, HealthStatus::Pending));
        memory.running = memory.running.map(|started| Started { at: BootMillis(at), ..started });
        memory
    };
    let memory = BTreeMap::from([(vm("b"), known(70)), (vm("c"), known(50))]);
    let plan = plan(&granted, &units, &memory, BootMillis(100));
    let planned: Vec<_> = names.iter().filter(|name| plan.actions.contains_key(&vm(name))).collect();
    assert_eq!(planned, [&"a", &"d"]);
    assert_eq!(plan.again_at, Some(BootMillis(120_050)));
}

/// The files of a VM that has GC roots for these generations.
fn files(generations: &[u64], state_dir: bool) -> VmFiles {
    VmFiles { generations: generations.iter().copied().map(GenerationNumber).collect(), state_dir }
}
