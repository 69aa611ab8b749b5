//! Divides the time of a deployment between its stages, by the arrival of its events.

use std::collections::BTreeSet;
use std::time::Duration;

use blixard_api::v1::Stage;
use blixard_api::v1::deploy_event::Event;
use tokio::time::Instant;

const STAGES: [&str; 5] = ["upload", "evaluate", "build", "transfer", "boot"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Upload,
    Evaluate,
    Build,
    Transfer,
    Boot,
}

#[derive(Debug)]
pub(crate) struct Stopwatch {
    step: Step,
    since: Instant,
    /// Each finished interval.
    laps: Vec<(Step, Duration)>,
    /// The VMs whose hosts are fetching their closures.
    fetching: BTreeSet<String>,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self { step: Step::Upload, since: Instant::now(), laps: Vec::new(), fetching: BTreeSet::new() }
    }

    pub(super) fn observe(&mut self, event: &Event) {
        match event {
            Event::Evaluating(_) => self.enter(Step::Evaluate),
            Event::Recalled(_) | Event::Building(_) => self.enter(Step::Build),
            Event::Evaluated(_) => {
                self.enter(Step::Build);
                // Builds that ran beside the evaluation took no time of their own.
                for (step, _) in self.laps.iter_mut().filter(|(step, _)| *step == Step::Build) {
                    *step = Step::Evaluate;
                }
            }
            Event::Accepted(_) => self.enter(Step::Boot),
            Event::Stage(reached) => {
                if reached.stage() == Stage::Fetching {
                    self.fetching.insert(reached.vm.clone());
                } else {
                    self.fetching.remove(&reached.vm);
                }
                self.enter(if self.fetching.is_empty() { Step::Boot } else { Step::Transfer });
            }
            _ => {}
        }
    }

    fn enter(&mut self, next: Step) {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.since, now);
        match (self.laps.last_mut(), std::mem::replace(&mut self.step, next)) {
            (Some((last, time)), step) if *last == step => *time += elapsed,
            (_, step) => self.laps.push((step, elapsed)),
        }
    }

    pub(super) fn line(mut self) -> String {
        self.enter(self.step);
        let seconds = |counts: &dyn Fn(Step) -> bool| {
            let laps = self.laps.iter().filter(|(step, _)| counts(*step));
            laps.map(|(_, time)| time).sum::<Duration>().as_secs_f64()
        };
        let stage = |(index, name)| format!("{name} {:.1} s", seconds(&|step| step as usize == index));
        let stages: Vec<_> = STAGES.into_iter().enumerate().map(stage).collect();
        format!("took {:.1} s: {}", seconds(&|_| true), stages.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use blixard_api::v1::deploy_event::{Accepted, Building, Evaluated, Evaluating, StageReached};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn overlapping_stages_are_counted_once() {
        let stage = |vm: &str, stage: Stage| {
            Event::Stage(StageReached { vm: vm.to_owned(), stage: stage.into(), ..StageReached::default() })
        };
        let mut stopwatch = Stopwatch::start();
        for (after_ms, event) in [
            (200, Event::Evaluating(Evaluating {})),
            (3000, Event::Building(Building::default())),
            (2000, Event::Evaluated(Evaluated::default())),
            (7000, Event::Accepted(Accepted::default())),
            (100, stage("a", Stage::Fetching)),
            (100, stage("b", Stage::Fetching)),
            (400, stage("a", Stage::Starting)),
            (400, stage("b", Stage::Starting)),
            (4000, stage("b", Stage::Healthy)),
        ] {
            tokio::time::advance(Duration::from_millis(after_ms)).await;
            stopwatch.observe(&event);
        }
        assert_eq!(
            stopwatch.line(),
            "took 17.2 s: upload 0.2 s, evaluate 5.0 s, build 7.0 s, transfer 0.9 s, boot 4.1 s"
        );
    }
}
