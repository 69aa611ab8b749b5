//! Prints the events of a deployment, and collects the result of each VM.
//!
//! The daemon decides whether the deployment succeeded.

use std::collections::{BTreeMap, BTreeSet};

use blixard_api::v1::deploy_event::{Accepted, BuildLog, Building, Evaluated, Event, Planned, StageReached};
use blixard_api::v1::{DeployedVm, Stage, VmAddress, VmChange};
use blixard_api::view::{Label as _, count, lines, one_line};
use blixard_model::codec::console::split_console;
use blixard_model::derivation_name;
use tokio::time::Instant;

use super::board::{Board, Report, State};
use super::outcome::{self, Deployment, Outcome, stage_line};
use super::promotion::{self, Unfinished};
use super::stopwatch::Stopwatch;
use super::unlisted::Unlisted;
use crate::output::json;
use crate::output::repeats::{Repeats, VmLine, condense};
use crate::resources::operation::OperationProgress;
use crate::resources::vm::Port;
use crate::terminal::progress::{Reporter, bar};

/// The command whose events are printed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Operation {
    #[default]
    Deploy,
    Rollback,
    /// `vm scale` to this number of replicas.
    Scale(u32),
}

impl Operation {
    pub(crate) const fn noun(self) -> &'static str {
        match self {
            Self::Deploy | Self::Scale(_) => "deployment",
            Self::Rollback => "rollback",
        }
    }

    pub(crate) const fn past_tense(self) -> &'static str {
        match self {
            Self::Deploy => "deployed",
            Self::Rollback => "rolled back",
            Self::Scale(_) => "scaled",
        }
    }
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct RolloutProgress {
    pub(super) operation: Operation,
    source: String,
    build_logs: bool,
    pub(crate) explains_evaluation: bool,
    pub(crate) stopwatch: Option<Stopwatch>,
    accepted: Option<Accepted>,
    reached: BTreeMap<String, StageReached>,
    /// VMs for which the daemon stopped waiting while they had no host. It reports them as failed.
    pending: BTreeSet<String>,
    /// The plan of a dry run.
    pub(crate) planned: Option<Planned>,
    /// VMs that were removed from the flake.
    pub(crate) unlisted: Vec<Unlisted>,
    /// The rehearsals that have ended.
    pub(crate) rehearsals: Vec<blixard_api::v1::Operation>,
    rehearsal: OperationProgress,
    addresses: BTreeMap<String, VmAddress>,
    last_line: String,
    pub(super) repeats: Repeats,
    /// The VMs whose last stage is final.
    done: BTreeSet<String>,
    /// Those of them that have failed.
    failed: BTreeSet<String>,
    builds: Building,
    /// The derivation whose build started last.
    current: String,
    /// Whether the command returns once the deployment is committed (`--no-wait`).
    no_wait: bool,
    /// Whether the command returns once the deployment waits for a promotion (`--until-promotion`).
    pub(crate) until_promotion: bool,
    /// Whether the daemon may have received the request.
    pub(crate) is_sent: bool,
    /// The live table on a terminal, and when the commit was confirmed.
    board: Option<(Board, Instant)>,
}

impl RolloutProgress {
    pub(crate) fn of_deployment(source: &str, build_logs: bool, no_wait: bool) -> Self {
        Self { source: source.to_owned(), build_logs, no_wait, ..Self::default() }
    }

    pub(crate) fn of(operation: Operation, no_wait: bool) -> Self {
        Self { operation, no_wait, ..Self::default() }
    }

    /// The number of the deployment's record, if it has one.
    pub(crate) fn number(&self) -> Option<u64> {
        self.accepted.as_ref().map(|accepted| accepted.number).filter(|number| *number > 0)
    }

    /// Whether `--no-wait` may disconnect. `accepted` is too early: the daemon then still reports the pruned VMs and
    /// stores the evaluation in its cache. After that it sends the first stage of every VM, without waiting for hosts.
    pub(crate) fn may_disconnect(&self) -> bool {
        self.no_wait && self.has_all_stages()
    }

    fn has_all_stages(&self) -> bool {
        self.accepted.as_ref().is_some_and(|accepted| self.reached.len() >= accepted.vms.len().max(1))
    }

    /// The deployment whose promotion ends `--until-promotion`. It is an earlier one if the flake has not changed.
    pub(crate) fn awaited_promotion(&self) -> Option<u64> {
        if !self.until_promotion || !self.has_all_stages() {
            return None;
        }
        let active = self.reached.values().filter(|last| state(last.stage()) == State::Active);
        let unfinished = active.map(|last| Unfinished {
            vm: &last.vm,
            wait: (last.stage() == Stage::Waiting).then_some(last.detail.as_str()),
        });
        promotion::awaited(&unfinished.collect::<Vec<_>>())
    }

    /// Whether every VM has reached its desired state, for a command that ends before the daemon's result.
    pub(crate) fn are_all_good(&self) -> bool {
        let is_ready = |vm: &DeployedVm| self.reached.get(&vm.vm).is_some_and(|last| is_good(last.stage()));
        self.accepted.as_ref().is_some_and(|accepted| accepted.vms.iter().all(is_ready))
    }

    /// Redraws the live table, if there is one.
    pub(crate) fn draw(&self, reporter: &mut Reporter<'_>) {
        if let (Some((board, since)), Some(area)) = (&self.board, reporter.area()) {
            reporter.block(board.frame(area, since.elapsed()));
        }
    }

    /// Erases the live progress, and prints the last state of every VM in its place.
    pub(crate) fn close(&mut self, reporter: &mut Reporter<'_>) {
        reporter.status_line("");
        if let (Some((board, since)), Some(area)) = (self.board.take(), reporter.area()) {
            for line in board.table(area, since.elapsed(), self.repeats.shows_all) {
                reporter.line(line);
            }
        }
        for note in self.repeats.take_notes() {
            reporter.line(note);
        }
    }

    /// Whether the deployment continues without this client.
    pub(crate) const fn is_accepted(&self) -> bool {
        self.accepted.is_some()
    }

    pub(crate) fn handle(&mut self, reporter: &mut Reporter<'_>, event: Event) {
        if let Some(stopwatch) = &mut self.stopwatch {
            stopwatch.observe(&event);
        }
        match event {
            Event::Evaluated(evaluated) => self.evaluated(reporter, &evaluated),
            Event::Evaluating(_) => self.transient(reporter, format!("evaluating {}", self.source)),
            Event::Fetching(fetching) => {
                self.transient(reporter, format!("fetching {}", count(fetching.inputs, "locked input")));
            }
            Event::Recalled(_) => {
                self.transient(reporter, format!("using the cached evaluation of {}", self.source));
            }
            Event::Building(building) => {
                self.builds = building;
                self.building(reporter);
            }
            Event::BuildStarted(started) => {
                self.current = one_line(derivation_name(&started.drv));
                let line = format!("building {}", self.current);
                if !reporter.is_terminal() && self.repeats.admits_message(&line) {
                    reporter.line(line);
                }
                self.building(reporter);
            }
            Event::BuildLog(log) if self.build_logs => build_log(reporter, &log),
            Event::Message(message) => {
                if self.repeats.admits_message(&message.text) {
                    lines(&message.text).for_each(|line| reporter.line(line));
                }
            }
            Event::Accepted(accepted) => {
                for line in condense(accepted.vms.iter().map(accepted_line).collect(), self.repeats.shows_all)
                {
                    self.line(reporter, line);
                }
                if accepted.number > 0 {
                    self.line(reporter, format!("recorded as deployment {}", accepted.number));
                }
                reporter.status_line("");
                if reporter.is_terminal() && !self.no_wait {
                    let board = Board::new(accepted.vms.iter().map(|vm| vm.vm.as_str()));
                    self.board = Some((board, Instant::now()));
                    self.draw(reporter);
                }
                self.accepted = Some(accepted);
            }
            Event::Planned(planned) => {
                reporter.status_line("");
                self.planned = Some(planned);
            }
            Event::Unlisted(unlisted) => {
                let reported: Vec<Unlisted> = unlisted.vms.into_iter().map(Unlisted::from).collect();
                // A dry run prints the VMs that were removed from the flake together with its plan.
                if self.is_accepted() {
                    let lines = reported.iter().map(|vm| VmLine {
                        vm: &vm.vm,
                        node: "",
                        text: format!("VM {}", vm.line()),
                    });
                    for line in condense(lines.collect(), self.repeats.shows_all) {
                        reporter.line(line);
                    }
                }
                self.unlisted.retain(|earlier| reported.iter().all(|vm| vm.vm != earlier.vm));
                self.unlisted.extend(reported);
            }
            Event::Rehearsal(operation) => {
                self.rehearsal.show(reporter, &operation);
                self.rehearsals.extend(operation.ended_at_ms.map(|_| operation));
            }
            Event::Addresses(addresses) => {
                self.addresses =
                    addresses.vms.into_iter().map(|address| (address.vm.clone(), address)).collect();
            }
            Event::Stage(reached) => self.stage(reporter, reached),
            Event::BuildLog(_) | Event::Finished(_) => {}
        }
    }

    fn evaluated(&self, reporter: &mut Reporter<'_>, Evaluated { reused, misses }: &Evaluated) {
        reporter.line(format_args!("evaluated {}, reused {reused}", count(misses.len(), "VM")));
        if self.explains_evaluation {
            for miss in misses {
                reporter.line(format_args!("  {}: {}", one_line(&miss.attribute), one_line(&miss.reason)));
            }
        }
    }

    /// Prints a progress line unless it repeats the previous one.
    fn line(&mut self, reporter: &mut Reporter<'_>, line: String) {
        if line != self.last_line {
            reporter.line(&line);
            self.last_line = line;
        }
    }

    /// Prints transient progress: in the status line on a terminal, otherwise as a line.
    fn transient(&mut self, reporter: &mut Reporter<'_>, line: String) {
        if reporter.is_terminal() {
            reporter.status_line(&line);
        } else {
            self.line(reporter, line);
        }
    }

    fn building(&self, reporter: &mut Reporter<'_>) {
        let Building { done, expected } = self.builds;

        let current = match self.current.as_str() {
            // No build is running once all have finished.
            current if done < expected && !current.is_empty() => format!(" {current}"),
            _ => String::new(),
        };
        reporter.status_line(&format!("building [{}] {done}/{expected}{current}", bar(done, expected)));
    }

    fn stage(&mut self, reporter: &mut Reporter<'_>, mut reached: StageReached) {
        // A VM that failed with the deployed generation has failed, even if it is healthy at the moment.
        let is_deployed =
            |vm: &DeployedVm| vm.vm == reached.vm && Some(vm.generation) == reached.healthy_generation;
        if reached.healthy_generation.is_some()
            && reached.stage() == Stage::Failed
            && self.accepted.iter().flat_map(|accepted| &accepted.vms).any(is_deployed)
        {
            reached.healthy_generation = None;
        }
        // When its wait for a host times out, the daemon repeats the reason of `Placing` as a failure.
        let was_waiting =
            |last: &StageReached| last.stage() == Stage::Placing && last.detail == reached.detail;
        if reached.stage() == Stage::Failed && self.reached.get(&reached.vm).is_some_and(was_waiting) {
            self.pending.insert(reached.vm.clone());
        } else {
            self.pending.remove(&reached.vm);
        }
        let state = state(reached.stage());
        if let Some((board, since)) = &mut self.board {
            let (state, stage) = match state {
                State::Failed if self.pending.contains(&reached.vm) => (state, "pending"),
                State::Failed if reached.healthy_generation.is_some() => (State::Good, "healthy"),
                State::Good if reached.scheduled => (state, "scheduled"),
                _ => (state, reached.stage().label()),
            };
            let report = Report { state, stage, node: &reached.node, detail: &reached.detail };
            board.update(&reached.vm, report, since.elapsed());
        }
        // A change of health alone is not printed.
        let is_repeated = self.reached.get(&reached.vm).is_some_and(|last| {
            (last.stage, &last.node, &last.detail) == (reached.stage, &reached.node, &reached.detail)
        });
        let vms = self.accepted.as_ref().map_or(0, |accepted| accepted.vms.len());
        if !is_repeated && (self.board.is_none() || state == State::Failed) {
            // The console lines are printed once, with the result.
            let cause = split_console(&reached.detail).0;
            let text = stage_line(&reached, self.pending.contains(&reached.vm), cause);
            let line = VmLine { vm: &reached.vm, node: &reached.node, text };
            if self.repeats.admits_stage(&line, vms) {
                self.line(reporter, line.text);
            }
        }
        if state == State::Active {
            self.done.remove(&reached.vm);
        } else {
            self.done.insert(reached.vm.clone());
        }
        if state == State::Failed {
            self.failed.insert(reached.vm.clone());
        } else {
            self.failed.remove(&reached.vm);
        }
        let mut deployed = self.accepted.iter().flat_map(|accepted| &accepted.vms);
        if self.board.is_none()
            && deployed.any(|vm| vm.change() != VmChange::Unchanged)
            && let Some(line) = self.repeats.progress(self.done.len(), self.failed.len(), vms)
        {
            self.line(reporter, line);
        }
        self.reached.insert(reached.vm.clone(), reached);
    }

    pub(crate) fn end(mut self, good: bool) -> Outcome {
        let (number, awaiting_promotion) = (self.number(), self.awaited_promotion());
        let accepted = self.accepted.take().unwrap_or_default();
        let mut vms = Vec::with_capacity(accepted.vms.len());
        let mut stages = Vec::with_capacity(accepted.vms.len());
        for vm in accepted.vms {
            let reached = self.reached.remove(&vm.vm);
            let unreported = || StageReached { vm: vm.vm.clone(), ..Default::default() };
            stages.push(reached.clone().unwrap_or_else(unreported));
            let address = self.addresses.remove(&vm.vm).unwrap_or_default();
            vms.push(deployed(vm, reached, address));
        }
        Outcome {
            operation: self.operation,
            deployment: Deployment {
                deployment: accepted.deployment_id,
                number,
                good,
                awaiting_promotion,
                vms,
                unlisted: self.unlisted,
            },
            stages,
            pending: self.pending,
            shows_all: self.repeats.shows_all,
            times: self.stopwatch.map(Stopwatch::line),
        }
    }
}

fn deployed(vm: DeployedVm, reached: Option<StageReached>, address: VmAddress) -> outcome::DeployedVm {
    let stage = reached.as_ref().map(|reached| reached.stage().label());
    let reached = reached.unwrap_or_default();
    outcome::DeployedVm {
        vm: vm.vm,
        generation: vm.generation,
        change: VmChange::label_of(vm.change),
        stage,
        node: json::some(reached.node),
        detail: json::some(reached.detail),
        healthy_generation: reached.healthy_generation,
        address: json::some(address.address),
        dns_name: json::some(address.dns_name),
        ports: address.ports.into_iter().map(Port::from).collect(),
    }
}

fn state(stage: Stage) -> State {
    match stage {
        Stage::Failed | Stage::Superseded => State::Failed,
        stage if is_good(stage) => State::Good,
        _ => State::Active,
    }
}

pub(super) fn is_good(stage: Stage) -> bool {
    matches!(stage, Stage::Healthy | Stage::Runs | Stage::Succeeded | Stage::Stopped)
}

/// Prints a build log line, prefixed with its derivation's name.
fn build_log(reporter: &mut Reporter<'_>, log: &BuildLog) {
    let name = one_line(&log.drv);
    lines(&log.line).for_each(|line| reporter.line(format_args!("{name}> {line}")));
}

fn accepted_line(deployed: &DeployedVm) -> VmLine<'_> {
    let DeployedVm { vm, generation, .. } = deployed;
    let text = match deployed.change() {
        VmChange::Unchanged => format!("VM {vm}: unchanged (generation {generation})"),
        change => format!("VM {vm}: generation {generation} ({})", change.label()),
    };
    VmLine { vm, node: "", text }
}
