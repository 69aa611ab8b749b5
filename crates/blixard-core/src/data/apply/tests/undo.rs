//! Complete plans and complete rollbacks: a cluster with one host that obeys at once, and what its clients can see.

mod cases;
mod oracle;
mod sequences;

use std::collections::BTreeSet;

use blixard_model::{DeploymentId, NodeId};

use super::handover::Written;
use super::{done, report_on};
use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::dry_run::{self, DryRunOptions, VmPreview};
use crate::fencing::assignment::{Intent, assignments_of};
use crate::fixture::{Cluster, facts, failed, policy, report, running, session, starting};
use crate::model::command::{Command, Control, Deploy, Outcome, RolloutCommand};
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Deployment, DirectoryUse, HealthStatus, InstanceName, Phase, Run, VmReport,
};
use crate::network::map::MapTracker;

struct World {
    cluster: Cluster,
    tracker: MapTracker,
    oracle: oracle::Oracle,
    /// The number of guests that have booted.
    boots: usize,
}

impl World {
    fn new(version: u32) -> Self {
        let mut cluster = Cluster::with_hosts(&[(1, 65_536)]);
        let mut facts = facts(65_536);
        facts.cpus = 64;
        facts.policy.sharing.directories.insert("/srv".to_owned(), DirectoryUse::Write);
        cluster.ok(session(1, 1, facts));
        cluster.state.machine_version = StateMachineVersion(version);
        cluster.add_repository();
        cluster
            .ok(policy(r#"{"backupRepositories":{"default":{"a":{"url":"/backups","secret":"restic"}}}}"#));
        Self { cluster, tracker: MapTracker::default(), oracle: oracle::Oracle::default(), boots: 0 }
    }

    fn state(&self) -> &ClusterState {
        &self.cluster.state
    }

    fn submit(&mut self, command: Command) -> Result<Outcome, Rejection> {
        let outcome = self.cluster.apply(command)?;
        if outcome != Outcome::Unchanged {
            self.tracker.follow(&self.cluster.state);
            self.oracle.check_always(&self.cluster.state, self.tracker.map());
        }
        Ok(outcome)
    }

    /// The command for a flake, and its plan.
    fn plan(&mut self, flake: &[Written<'_>], prunes: bool) -> Result<(Deploy, Vec<VmPreview>), Rejection> {
        self.cluster.at.0 += 1000;
        let (mut deploy, _) = self.cluster.plan_flake(flake, prunes)?;
        deploy.deployment = DeploymentId(u128::from(self.cluster.index).to_be_bytes());
        self.oracle.remember(deploy.deployment, flake);
        let options = DryRunOptions {
            take_over: deploy.take_over,
            removed: &BTreeSet::new(),
            rollout: &deploy.rollout,
        };
        let vms = deploy.vms.clone();
        let plan = dry_run::preview_built(self.state(), &deploy.source, options, vms, self.cluster.at)?;
        Ok((deploy, plan))
    }

    fn latest(&self) -> (u64, &Deployment) {
        self.state().rollouts.deployments.last_key_value().map(|(number, record)| (*number, record)).unwrap()
    }

    fn control(&mut self, control: Control) -> Result<Outcome, Rejection> {
        self.submit(Command::Rollout(RolloutCommand::Control { deployment: self.latest().0, control }))
    }

    fn is_at_rest(&self) -> bool {
        let state = self.state();
        !state.rollouts.deployments.values().any(Deployment::is_open)
            && state.data.operations.is_empty()
            && state.vms.values().all(|vm| vm.run.host().is_none() || state.runs_healthy(vm))
    }

    /// Runs until nothing changes any more, or a canary has waited long.
    fn finish(&mut self) {
        for _ in 0..40 {
            self.tick();
            if self.is_at_rest() {
                self.tick();
                if self.is_at_rest() {
                    return;
                }
            }
        }
    }

    /// The leader and the host take one step. A runner named `broken…` fails to start.
    fn tick(&mut self) {
        self.cluster.at.0 += 8000;
        let state = &self.cluster.state;
        let mut commands = self.cluster.placement_commands(self.cluster.at);
        for (name, assignment) in assignments_of(state, NodeId(1)).assignments {
            let vm = &state.vms[&state.vm_of(&InstanceName::from_host(name.clone()))];
            let status = match assignment.intent {
                Intent::Run(run)
                    if vm.run.generation() != Some(run.generation) && run.continues.is_none() =>
                {
                    self.boots += 1;
                    starting(run.generation.0)
                }
                Intent::Run(run) if run.closure.root.as_str().contains("broken") => {
                    failed(run.generation.0, "broken")
                }
                Intent::Run(run) if !matches!(vm.run, Run::Placed { phase: Phase::Running { generation, .. }, .. } if generation == run.generation) => {
                    running(run.generation.0, HealthStatus::Healthy)
                }
                Intent::Run(run) if state.is_task(vm) => VmReport::Succeeded { generation: run.generation },
                Intent::Run(_) => continue,
                _ => VmReport::Stopped,
            };
            commands.push(report(1, &name.to_string(), assignment.epoch.0, status));
        }
        commands.extend(state.data.operations.values().map(|open| report_on(1, open, done())));
        for command in commands.into_iter().chain([Command::Rollout(RolloutCommand::Advance)]) {
            // An earlier command of this step may have outdated it.
            drop(self.submit(command));
        }
    }
}
