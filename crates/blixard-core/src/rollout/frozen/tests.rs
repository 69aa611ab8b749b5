//! Tests of rollouts, through `apply`, with hosts that do what their assignments say.

mod expectations;
mod failures;
mod groups;
mod history;
mod in_place;
mod rollbacks;
mod scale;
mod secrets;
mod surge;
mod switch;

use blixard_model::definition::{Identity, Network, Port, Protocol, VmKind};
use blixard_model::settings::{OnFailure, Promote, Rollout};
use blixard_model::{Definition, Epoch, GenerationNumber, NodeId};

use super::*;
use crate::apply::tests::deploy_of;
use crate::deploy::waves;
use crate::fencing::assignment::{Intent, assignments_of};
use crate::fixture::{self, Cluster, definition, failed, report, running, spec, starting, vm};
use crate::model::command::{
    Command, Control, Deploy, DeployRollout, NetworkCommand, Outcome, RolloutCommand,
};
use crate::model::rejection::Rejection;
use crate::model::{DeploymentResult, HealthStatus, InstanceName, Phase, Run, VmReport};
use crate::network::map::{MapTracker, NetworkMap};
use crate::scheduler;

const WEB: [&str; 3] = ["web-0", "web-1", "web-2"];

/// One attribute of a flake: its name, runner, spec and rollout settings.
#[derive(Clone)]
struct Attribute(&'static str, &'static str, Definition, Rollout);

fn web(runner: &'static str, change: impl FnOnce(&mut Rollout)) -> Attribute {
    let ports = [("http".to_owned(), Port::new(80, Some(8080), Protocol::Tcp))].into();
    let spec = Definition {
        identity: Some(Identity::default()),
        network: Some(Network::default()),
        ports,
        ..spec(100)
    };
    let mut rollout = Rollout { replicas: Some(3), ..Rollout::default() };
    change(&mut rollout);
    Attribute("web", runner, spec, rollout)
}

fn plain(name: &'static str, runner: &'static str, after: &[&str]) -> Attribute {
    let after = after.iter().copied().map(vm).collect();
    Attribute(name, runner, spec(100), Rollout { after, ..Rollout::default() })
}

fn task(name: &'static str, runner: &'static str, after: &[&str]) -> Attribute {
    let Attribute(name, runner, mut spec, rollout) = plain(name, runner, after);
    (spec.kind, spec.restart.burst) = (VmKind::Task, 1);
    Attribute(name, runner, spec, rollout)
}

fn flake_deploy(attributes: &[Attribute]) -> Deploy {
    let mut vms = Vec::new();
    let mut rollout = DeployRollout { on_failure: OnFailure::RevertVm, ..DeployRollout::default() };
    for Attribute(name, runner, spec, settings) in attributes.iter().cloned() {
        let replicas =
            settings.replicas.map(|count| (0..count).map(|index| format!("{name}-{index}")).collect());
        let names: Vec<String> = replicas.unwrap_or_else(|| vec![name.to_owned()]);
        vms.extend(names.iter().map(|name| definition(name, runner, spec.clone())));
        rollout.settings.extend((!settings.is_default()).then(|| (vm(name), settings)));
    }
    Deploy { rollout, ..deploy_of(vms) }
}

fn deployment(attributes: &[Attribute], on_failure: OnFailure) -> Command {
    let mut deploy = flake_deploy(attributes);
    deploy.rollout.on_failure = on_failure;
    Command::Deploy(deploy)
}

/// Three hosts and a leader. A runner or a secret named `bad…` fails to start, a runner named `flaky…` fails 3 s after
/// it started, and a check of a unit fails.
struct World {
    cluster: Cluster,
    /// Each start as `VM:RUNNER`, in order.
    starts: Vec<String>,
    /// The lowest number of replicas of `web` that served at one time.
    least_serving: usize,
    /// Hosts that do not react.
    silent: Vec<u64>,
    tracker: MapTracker,
    /// The lowest number of backends of the published port, and the runners that have been one.
    least_backends: usize,
    served: BTreeSet<String>,
    /// The highest epoch that has ended under each name on each host.
    ended: BTreeMap<(u64, VmId), Epoch>,
}

impl World {
    fn with(attributes: &[Attribute]) -> Self {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
        cluster.ok(Command::Network(NetworkCommand::Enable {
            range: blixard_model::network::AddressRange::DEFAULT,
        }));
        let mut world = Self {
            cluster,
            starts: Vec::new(),
            least_serving: 0,
            silent: Vec::new(),
            tracker: MapTracker::default(),
            least_backends: 0,
            served: BTreeSet::new(),
            ended: BTreeMap::new(),
        };
        world.cluster.ok(secrets::adopt_key());
        world.cluster.ok(secrets::set("key", "first"));
        world.deploy(attributes);
        world.pass(60_000);
        assert_eq!(world.result(1), Some(DeploymentResult::Succeeded));
        (world.starts, world.least_serving, world.least_backends) = (Vec::new(), usize::MAX, usize::MAX);
        world
    }

    /// Deployment 2 has just begun to update the three replicas of `web` from the runner `a` to `b`.
    fn updating() -> Self {
        let mut world = Self::with(&[web("a", |_| {})]);
        world.deploy(&[web("b", |_| {})]);
        world
    }

    fn deploy(&mut self, attributes: &[Attribute]) -> Outcome {
        self.cluster.ok(deployment(attributes, OnFailure::RevertVm))
    }

    fn command(&mut self, command: RolloutCommand) -> Result<Outcome, Rejection> {
        self.cluster.apply(Command::Rollout(command))
    }

    fn control(&mut self, deployment: u64, control: Control) -> Result<Outcome, Rejection> {
        self.command(RolloutCommand::Control { deployment, control })
    }

    fn result(&self, number: u64) -> Option<DeploymentResult> {
        self.cluster.state.rollouts.deployments[&number].end.map(|end| end.result)
    }

    fn runner(&self, name: &str) -> String {
        let root = self.cluster.vm(name).target_generation().unwrap().closure.root.to_string();
        root.rsplit('-').next().unwrap().to_owned()
    }

    fn runners(&self) -> [String; 3] {
        WEB.map(|name| self.runner(name))
    }

    fn host(&self, name: &str) -> u64 {
        self.cluster.vm(name).run.host().unwrap().0
    }

    fn pass(&mut self, duration_ms: u64) {
        for _ in 0..duration_ms / 500 {
            self.cluster.at.0 += 500;
            self.lead();
            let serving = self.cluster.state.budget(&vm("web")).serving;
            self.least_serving = self.least_serving.min(serving);
            for node in 1..=3 {
                self.obey(node);
                self.watch_traffic();
            }
        }
    }

    fn watch_traffic(&mut self) {
        let state = &self.cluster.state;
        self.tracker.follow(state);
        assert_eq!(*self.tracker.map(), NetworkMap::of(state));
        let backends = self.tracker.map().vms.iter().filter(|(_, vm)| vm.healthy && !vm.published.is_empty());
        let runners: Vec<_> = backends
            .map(|(name, _)| self.runner(&state.vm_of(&InstanceName::from_host(name.clone())).to_string()))
            .collect();
        self.least_backends = self.least_backends.min(runners.len());
        self.served.extend(runners);
    }

    fn names(&self) -> String {
        self.cluster.state.vms.keys().map(|id| id.name().as_str()).collect::<Vec<_>>().join(" ")
    }

    /// The value of the secret `key` with which the VM would start now, if it uses that.
    fn secret(&self, name: &str) -> Option<&str> {
        let state = &self.cluster.state;
        let record = self.cluster.vm(name);
        state.target_spec(record)?.secrets.first()?;
        let key = "key".parse().unwrap();
        let value = state.secrets.value_for(&key, state.owner_of(&vm(name)), record.target_generation()?);
        Some(&value?.ciphertext)
    }

    fn lead(&mut self) {
        let now = self.cluster.at;
        let cluster = &mut self.cluster;
        for command in cluster.placement_commands(now) {
            cluster.ok(command);
        }
        let drain = scheduler::drain::plan(&cluster.state, now);
        for (vm, epoch) in drain.moves {
            cluster.ok(Command::MoveVm { vm, epoch });
        }
        for copy in &drain.copies {
            cluster.copy(copy, None);
        }
        if !plan(&cluster.state, now).actions.is_empty() {
            cluster.ok(Command::Rollout(RolloutCommand::Advance));
            assert_eq!(plan(&cluster.state, now).actions, [], "one command takes all steps that are due");
        }
    }

    /// Takes one step for each VM of a host.
    fn obey(&mut self, node: u64) {
        if self.silent.contains(&node) {
            return;
        }
        for (instance, assignment) in assignments_of(&self.cluster.state, NodeId(node)).assignments {
            let id = self.cluster.state.vm_of(&InstanceName::from_host(instance.clone()));
            let name = id.to_string().replace("default/", "");
            let state = &self.cluster.state;
            let secret = self.secret(&name).map_or_default(|value| format!("+{value}"));
            let record = &state.vms[&id];
            let runner = self.runner(&name) + &secret;
            assert!(
                self.ended.get(&(node, instance.clone())) < Some(&assignment.epoch),
                "{instance} reuses an epoch"
            );
            let Run::Placed { phase, .. } = &record.run else { continue };
            let is_old = record.started.is_some_and(|started| self.cluster.at.since(started) >= 3000);
            let is_running = matches!(phase, Phase::Running { .. });
            let next = match assignment.intent {
                Intent::Run(run) if record.is_switching() => {
                    let failure = runner
                        .contains("bad")
                        .then(|| HealthStatus::Unhealthy { reason: "the switch failed".into() });
                    running(run.generation.0, failure.unwrap_or(HealthStatus::Healthy))
                }
                Intent::Run(run)
                    if state.switches_to(&id, record, run.generation) && run.continues.is_none() =>
                {
                    VmReport::Preparing { generation: run.generation, last_error: None }
                }
                Intent::Run(run)
                    if run.continues.is_some() && record.run.generation() != Some(run.generation) =>
                {
                    let unit = run.spec.health.units.first();
                    let failure = unit.map(|unit| HealthStatus::Unhealthy { reason: unit.as_str().into() });
                    running(run.generation.0, failure.unwrap_or(HealthStatus::Healthy))
                }
                Intent::Run(run) if record.run.generation() != Some(run.generation) => {
                    self.starts.push(format!("{name}:{runner}"));
                    starting(run.generation.0)
                }
                Intent::Run(run)
                    if runner.contains("bad") && !is_running
                        || runner.starts_with("bad")
                        || (runner.starts_with("flaky") && is_running && is_old) =>
                {
                    failed(run.generation.0, "exited with status 1")
                }
                Intent::Run(run) if !is_running => running(run.generation.0, HealthStatus::Healthy),
                Intent::Run(run) if run.spec.kind == VmKind::Task && is_old => {
                    VmReport::Succeeded { generation: run.generation }
                }
                Intent::Run(_) => continue,
                _ => VmReport::Stopped,
            };
            let Epoch(epoch) = assignment.epoch;
            if matches!(next, VmReport::Stopped | VmReport::Failed { .. }) {
                self.ended.insert((node, instance.clone()), assignment.epoch);
            }
            self.cluster.ok(report(node, &instance.to_string(), epoch, next));
            assert!(self.cluster.state.is_settled(self.cluster.at));
        }
    }

    fn wait_of(&self, name: &str) -> Option<Wait> {
        waiting(&self.cluster.state, self.cluster.at).remove(&vm(name))
    }
}

#[test]
fn replicas_are_replaced_one_at_a_time() {
    let mut world = World::updating();
    assert_eq!((world.wait_of("web-0"), world.wait_of("web-1")), (Some(Wait::Withdrawal), Some(Wait::Turn)));
    world.pass(WITHDRAW_MS - 500);
    assert!(world.starts.is_empty(), "the replica runs while its clients leave");
    // Each replica takes 1 s to start and 10 s to prove itself. Only the first withdrawal adds time.
    world.pass(500 + 3 * 11_000 - 500);
    assert_eq!(world.result(2), None);
    world.pass(500);
    assert_eq!(world.result(2), Some(DeploymentResult::Succeeded));
    assert_eq!((world.starts.join(" ").as_str(), world.least_serving), ("web-0:b web-1:b web-2:b", 2));
}

#[test]
fn max_parallel_widens_the_waves() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.deploy(&[web("b", |rollout| rollout.max_parallel = 2)]);
    world.pass(5000);
    assert_eq!(world.runners(), ["b", "b", "a"]);
    world.pass(25_000);
    assert_eq!((world.result(2), world.least_serving), (Some(DeploymentResult::Succeeded), 1));
}

#[test]
fn manual_canary_waits_for_promotion() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.deploy(&[web("b", |rollout| (rollout.canary, rollout.promote) = (1, Promote::Manual))]);
    assert!(world.control(2, Control::Promote).is_err(), "the canary is not healthy yet");
    world.pass(60_000);
    assert_eq!(world.runners(), ["b", "a", "a"]);
    assert_eq!(world.wait_of("web-1"), Some(Wait::Promotion(2)));
    let promote = Command::Rollout(RolloutCommand::Control { deployment: 2, control: Control::Promote });
    world.cluster.clone().clears(crate::problems::Kind::Promotion, "awaits promotion", promote);
    assert_eq!(world.cluster.state.budget(&vm("web")).serving, 3);
    world.control(2, Control::Promote).unwrap();
    world.pass(30_000);
    assert_eq!(world.result(2), Some(DeploymentResult::Succeeded));
}

#[test]
fn pause_returns_the_withdrawn_replica_to_service() {
    let mut world = World::updating();
    world.control(2, Control::Pause).unwrap();
    world.pass(60_000);
    assert_eq!((world.starts.len(), world.least_serving), (0, 3));
    world.control(2, Control::Resume).unwrap();
    world.pass(40_000);
    assert_eq!(world.result(2), Some(DeploymentResult::Succeeded));
    assert!(world.control(2, Control::Pause).is_err());
}

#[test]
fn after_orders_services_and_waits_for_tasks() {
    let flake = |runner| {
        [plain("app", runner, &["migrate"]), plain("db", runner, &[]), task("migrate", runner, &["db"])]
    };
    let mut world = World::with(&flake("a"));
    world.deploy(&flake("b"));
    world.pass(3500);
    assert_eq!(world.wait_of("app"), Some(Wait::Order(vm("migrate"))));
    world.pass(10_000);
    assert_eq!(world.starts, ["db:b", "migrate:b", "app:b"]);
}

#[test]
fn order_holds_across_an_unchanged_vm() {
    let flake =
        |runner| [plain("app", runner, &["api"]), plain("api", "a", &["db"]), plain("db", runner, &[])];
    let mut world = World::with(&flake("a"));
    world.deploy(&flake("b"));
    assert_eq!(world.wait_of("app"), Some(Wait::Order(vm("db"))));
}

#[test]
fn same_flake_joins_the_rollout_in_progress() {
    let mut world = World::updating();
    world.pass(5000);
    world.deploy(&[web("b", |_| {})]);
    world.pass(40_000);
    assert_eq!(world.cluster.state.rollouts.deployments.len(), 2);
    assert_eq!(WEB.map(|name| world.cluster.vm(name).target), [GenerationNumber(2); 3]);
}

#[test]
fn old_flake_cancels_the_rollout_in_progress() {
    let mut world = World::updating();
    world.pass(5000);
    world.deploy(&[web("a", |_| {})]);
    world.pass(60_000);
    assert_eq!(world.starts, ["web-0:b", "web-0:a"]);
    assert_eq!(
        [2, 3].map(|number| world.result(number).unwrap()),
        [DeploymentResult::Superseded, DeploymentResult::Succeeded]
    );
}

#[test]
fn lost_or_silent_host_does_not_block_the_others() {
    for is_lost in [true, false] {
        let mut pinned = web("a", |_| {});
        pinned.2.placement.on_partition = blixard_model::definition::OnPartition::Keep;
        let mut world = World::with(std::slice::from_ref(&pinned));
        let node = world.host("web-0");
        world.silent.push(node);
        if is_lost {
            world.cluster.ok(fixture::lost(node));
        }
        world.deploy(&[Attribute(pinned.0, "b", pinned.2, pinned.3)]);
        world.pass(if is_lost { 30_000 } else { 125_000 });
        assert_eq!((world.starts.join(" ").as_str(), world.least_serving), ("web-1:b web-2:b", 1));
        assert_eq!(world.result(2), None);
    }
}

#[test]
fn plan_shows_the_waves() {
    let flake = |runner| {
        let settings = |rollout: &mut Rollout| {
            (rollout.canary, rollout.max_parallel, rollout.after) = (1, 2, vec![vm("db")]);
        };
        [web(runner, settings), plain("db", runner, &[]), plain("other", runner, &[])]
    };
    let mut world = World::with(&flake("a"));
    world.deploy(&flake("b"));
    let state = &world.cluster.state;
    let positions = waves::positions(state, &state.rollouts.deployments[&2]);
    let shown = positions.iter().map(|(id, at)| format!("{} {} {}", id.name(), at.wave, at.canary));
    assert_eq!(shown.collect::<Vec<_>>(), ["db 1 false", "web-0 2 true", "web-1 3 false", "web-2 3 false"]);
}

fn ordered_flake(runner: &'static str) -> [Attribute; 2] {
    [web(runner, |rollout| (rollout.canary, rollout.after) = (1, vec![vm("db")])), plain("db", runner, &[])]
}

#[test]
fn record_keeps_the_waves_of_its_plan() {
    for (runner, result) in [("b", DeploymentResult::Succeeded), ("flaky", DeploymentResult::Failed)] {
        let mut world = World::with(&ordered_flake("a"));
        let [web, _] = ordered_flake(runner);
        let [_, db] = ordered_flake("b");
        world.deploy(&[web, db]);
        let planned = waves::positions(&world.cluster.state, &world.cluster.state.rollouts.deployments[&2]);
        for _ in 0..120 {
            world.pass(500);
            let state = &world.cluster.state;
            assert_eq!(waves::recorded_positions(state, &state.rollouts.deployments[&2]), planned);
        }
        assert_eq!(world.result(2), Some(result));
    }
}

#[test]
fn waves_of_a_rollback_reverse_the_units() {
    let mut world = World::with(&ordered_flake("a"));
    world.deploy(&ordered_flake("b"));
    world.pass(60_000);
    world.command(RolloutCommand::Rollback { to: None }).unwrap();
    let state = &world.cluster.state;
    let positions = waves::recorded_positions(state, &state.rollouts.deployments[&3]);
    let shown = positions.iter().map(|(id, at)| format!("{} {} {}", id.name(), at.wave, at.canary));
    assert_eq!(shown.collect::<Vec<_>>(), ["db 4 false", "web-0 1 false", "web-1 2 false", "web-2 3 false"]);
}
