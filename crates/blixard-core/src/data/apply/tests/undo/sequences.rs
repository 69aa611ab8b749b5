//! Random sequences of edits, deployments and rollbacks. The edits are the examples of the schema's keys, so a new key is
//! drawn as soon as it has the example that another test requires.
//!
//! `BLIXARD_MODEL_STEPS` sets the number of commands, and `BLIXARD_MODEL_SEED` the first seed.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use blixard_model::VmId;
use blixard_model::settings::OnFailure;
use serde_json::{Value, json};

use super::oracle::{self, definitions, urls};
use super::*;
use crate::cluster::state::version::SUPPORTED_VERSIONS;
use crate::deploy::features::tests::examples;
use crate::deploy::plan_id::plan_id;
use crate::fixture::vm;
use crate::model::DeploymentResult;
use crate::model::command::VmChange;
use crate::network::map::NetworkMap;
use crate::network::names::Resolved;

const STEPS_PER_SEED: u64 = 20;
/// For each kind of fault.
const TRACES_SHOWN: usize = 5;
/// Sequences with a rare combination.
const RARE_SEEDS: [u64; 11] = [
    36,   // an abort that cannot revert its VM
    126,  // pruning after a deployment that has failed to
    161,  // pruning during a rename
    244,  // an earlier deployment succeeds while a rename adds a guard
    709,  // a deployment succeeds while an earlier one, which would release a guard, fails
    1060, // pruning while the new VM of a rename becomes surplus
    1587, // pruning after a deployment whose VM becomes surplus
    2754, // pruning a retiring VM
    1075, // pruning during a rename that then fails
    3278, // a VM serves again while it waits to be pruned
    3564, // aborting the rollback of a rename
];
const UNRECORDED: &str = "a change has no deployment";
const UNGUARDED: &str = "undoing leaves a guarded URL without a guard";
const HISTORY: &str = "a new cluster gets another result from the flake";
const PROBLEM: &str = "an earlier deployment is still a problem";
const NAME: &str = "a renamed VM loses its generations or its old name";

/// Another tenant makes another VM.
static EDITS: LazyLock<Vec<Value>> = LazyLock::new(|| {
    let mut edits: Vec<_> = examples().into_iter().map(|example| example.written).collect();
    for edit in &mut edits {
        edit.as_object_mut().unwrap().remove("tenant");
    }
    edits
});

#[derive(Clone)]
struct App {
    /// The current name is first.
    names: [&'static str; 2],
    runner: String,
    keys: Value,
    is_present: bool,
}

type Flake = [App; 3];

fn first_flake() -> Flake {
    let app = |names, port: &str, domain| App {
        names,
        runner: "first".to_owned(),
        keys: json!({ "identity": {}, "network": {}, "ports": { port: { "port": 80, "domains": [domain] } } }),
        is_present: true,
    };
    [
        app(["web", "site"], "a", "a.test"),
        app(["db", "pg"], "a", "db.test"),
        app(["sso", "login"], "b", "sso.test"),
    ]
}

fn written(flake: &Flake) -> Vec<Written<'_>> {
    flake
        .iter()
        .filter(|app| app.is_present)
        .map(|app| (app.names[0], app.runner.as_str(), app.keys.clone()))
        .collect()
}

struct User {
    world: World,
    flake: Flake,
    /// The flakes that have been deployed.
    earlier: Vec<Flake>,
    random: u64,
    trace: Vec<String>,
}

impl User {
    fn below(&mut self, limit: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % limit
    }

    /// Most edits are drawn from the examples with one of the keys that are stored outside the spec.
    fn edit(&mut self) {
        let index = [0, 0, 0, 1, 1, 2][self.below(6)];
        let topics = ["", "", "ports", "ports", "auth", "allowClients", "backup", "update", "replicas"];
        let topic = topics[self.below(topics.len())];
        let edits: Vec<_> = EDITS.iter().filter(|edit| edit.to_string().contains(topic)).collect();
        let edit = edits[self.below(edits.len())].to_string();
        let domain = ["a.test", "db.test", "c.test"][if self.below(3) == 0 { self.below(3) } else { index }];
        let mut app = self.flake[index].clone();
        match self.below(12) {
            0 | 1 => {
                app.keys["renamedFrom"] = json!(app.names[0]);
                app.names.reverse();
            }
            2 => app.is_present ^= index > 0,
            3 => {
                let key = ["renamedFrom", "backup", "update"][self.below(3)];
                app.keys.as_object_mut().unwrap().remove(key);
            }
            4 => app.keys = first_flake()[index].keys.clone(),
            _ if index == 2 => {}
            _ => {
                let keys: Value = serde_json::from_str(&edit.replace("a.test", domain)).unwrap();
                app.keys.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
            }
        }
        if self.below(2) == 0 || app.runner.starts_with("broken") {
            app.runner = format!("{}{}", ["good", "good", "broken"][self.below(3)], self.trace.len());
        }
        self.flake[index] = app;
        if self.below(4) > 0 {
            self.update_references();
        }
    }

    fn update_references(&mut self) {
        let names = self.flake.each_ref().map(|app| app.names[0]);
        for app in &mut self.flake {
            for (pointer, name) in [("/update/after/0", names[1]), ("/ports/a/auth/vm", names[2])] {
                if let Some(reference) = app.keys.pointer_mut(pointer) {
                    *reference = json!(name);
                }
            }
        }
    }

    fn act(&mut self) {
        let before = urls(self.world.tracker.map());
        let latest = self.world.latest().0;
        let command = match self.below(14) {
            0 | 1 => RolloutCommand::Rollback { to: None },
            2 => RolloutCommand::Rollback { to: Some(latest.saturating_sub(self.below(4) as u64)) },
            3 => RolloutCommand::RollbackVm {
                vm: vm(["web", "site", "db", "pg"][self.below(4)]),
                generation: None,
            },
            4..=7 if self.world.latest().1.is_open() => RolloutCommand::Control {
                deployment: latest,
                control: [Control::Abort, Control::Promote][self.below(2)],
            },
            choice => {
                if choice == 8 {
                    let index = self.below(self.earlier.len());
                    self.flake = self.earlier[index].clone();
                } else {
                    (0..=self.below(2)).for_each(|_| self.edit());
                }
                if self.deploy().is_none() {
                    self.flake = self.earlier.last().unwrap().clone();
                }
                return;
            }
        };
        let was_at_rest = self.world.is_at_rest();
        let is_abort = matches!(command, RolloutCommand::Control { control: Control::Abort, .. });
        let aborted = if is_abort { self.workloads_to_abort() } else { BTreeSet::new() };
        let mut affected = oracle::urls_of(self.world.tracker.map(), &aborted);
        if self.world.submit(Command::Rollout(command.clone())).is_ok() {
            self.trace.push(format!("{command:?}"));
            self.wait();
            affected.extend(oracle::urls_of(self.world.tracker.map(), &aborted));
            let opened = urls(self.world.tracker.map()).into_iter().find(|(url, is_open)| {
                *is_open && before.get(url) == Some(&false) && (was_at_rest || affected.contains(url))
            });
            self.world.oracle.require(opened.is_none(), UNGUARDED, || format!("{opened:?}"));
        }
    }

    /// The workloads that only an abort of the latest deployment would change. The guard of another workload may end with
    /// a generation that is already stopping, and so may one that a revert in progress has put on an earlier domain.
    fn workloads_to_abort(&self) -> BTreeSet<VmId> {
        let state = self.world.state();
        let (latest, record) = self.world.latest();
        if record.failure.is_some()
            || state.rollouts.deployments.range(..latest).any(|(_, earlier)| earlier.is_open())
        {
            return BTreeSet::new();
        }
        let renamed = record.steps.values().filter_map(|step| Some(&step.renamed.as_ref()?.from));
        record.vms().chain(renamed).map(|id| state.workload_of(id).clone()).collect()
    }

    /// Many commands meet the work of the previous one.
    fn wait(&mut self) {
        match self.below(12) {
            ticks @ 0..4 => {
                self.trace.push(format!("only {ticks} ticks"));
                (0..ticks).for_each(|_| self.world.tick());
            }
            _ => self.world.finish(),
        }
        let is_at_rest = self.world.is_at_rest();
        let World { cluster, tracker, oracle, .. } = &mut self.world;
        oracle.require(
            *tracker.map() == NetworkMap::of(&cluster.state),
            "hosts miss a change of the network map",
            String::new,
        );
        if is_at_rest {
            oracle.check_at_rest(&cluster.state);
        }
    }

    /// Returns `None` if the flake is refused.
    fn deploy(&mut self) -> Option<()> {
        let apps = self.flake.clone();
        let flake = written(&apps);
        if !super::super::handover::is_valid(&flake) {
            return None;
        }
        let prunes = self.below(4) > 0;
        let (mut deploy, plan) = self.world.plan(&flake, prunes).ok()?;
        deploy.rollout.on_failure = [OnFailure::RevertVm, OnFailure::RevertAll][self.below(2)];
        let previous = self.earlier.last().map_or_default(written);
        let edited: Vec<_> =
            flake
                .iter()
                .map(|app| {
                    if previous.contains(app) || self.earlier.is_empty() { json!(app.0) } else { json!(app) }
                })
                .collect();
        let was_at_rest = self.world.is_at_rest();
        let before = self.world.state().clone();
        self.world.submit(Command::Deploy(deploy.clone())).ok()?;
        self.trace.push(format!(
            "deploy {} (prune {prunes}, {:?}): {}",
            self.world.latest().0,
            deploy.rollout.on_failure,
            json!(edited)
        ));
        self.earlier.push(apps.clone());
        self.wait();
        let (number, record) = self.world.latest();
        let is_recorded = !before.rollouts.deployments.contains_key(&number);
        let has_succeeded = if is_recorded {
            record.end.is_some_and(|end| end.result == DeploymentResult::Succeeded)
        } else {
            was_at_rest
        };
        let state = self.world.state();
        let is_healthy = deploy.vms.iter().all(|defined| {
            state.vms.get(&defined.vm).is_some_and(|vm| {
                state.runs_healthy(vm) && vm.target_generation().unwrap().closure == defined.closure
            })
        });
        if has_succeeded && is_healthy && self.world.is_at_rest() {
            if was_at_rest {
                self.check_plan(&before, &deploy, &plan, is_recorded);
            }
            self.check_renames(&before, &deploy);
            if prunes {
                self.compare_with_new_cluster(&flake);
            }
        }
        Some(())
    }

    fn check_plan(&mut self, before: &ClusterState, deploy: &Deploy, plan: &[VmPreview], is_recorded: bool) {
        let World { cluster: Cluster { state, .. }, oracle, tracker, .. } = &mut self.world;
        let [old, new] = [before, state].map(definitions);
        for entry in plan
            .iter()
            .filter(|entry| old.contains_key(&entry.vm) && old.get(&entry.vm) != new.get(&entry.vm))
        {
            let is_shown = entry.change == VmChange::Changed && !entry.spec_changes.is_empty();
            oracle.require(is_shown, "the plan hides a change", || entry.vm.to_string());
            let [old_id, new_id] =
                [before, state].map(|state| plan_id(state, &deploy.vms, &BTreeSet::new(), &deploy.rollout));
            oracle.require(old_id != new_id, "a plan stays valid after a change", || entry.vm.to_string());
            oracle.require(is_recorded, UNRECORDED, || entry.vm.to_string());
        }
        let earlier = urls(&NetworkMap::of(before));
        let opened = urls(tracker.map())
            .into_iter()
            .find(|(url, is_open)| *is_open && earlier.get(url) == Some(&false));
        let has_warned =
            deploy.rollout.data.notes.iter().any(|note| note.is_warning && note.text.contains("guard"));
        oracle.require(opened.is_none() || has_warned, "a URL loses its guard without a warning", || {
            format!("{opened:?}")
        });
    }

    fn check_renames(&mut self, before: &ClusterState, deploy: &Deploy) {
        let World { cluster: Cluster { state, .. }, oracle, tracker, .. } = &mut self.world;
        for (new, old) in &deploy.rollout.data.renames {
            if before.vms.contains_key(old) && !before.vms.contains_key(new) {
                oracle.require(state.vms[new].generations.len() > 1, NAME, || format!("{old} to {new}"));
            }
        }
        for (workload, settings) in &deploy.rollout.data.settings {
            let resolve = |name: &VmId| tracker.map().resolve(workload, &[name.name().as_str()]);
            if let (Some(old), found @ Resolved::Addresses(_)) = (&settings.renamed_from, resolve(workload)) {
                oracle.require(state.holds_domains(old) || resolve(old) == found, NAME, || old.to_string());
            }
        }
    }

    fn compare_with_new_cluster(&mut self, flake: &[Written<'_>]) {
        let mut fresh = World::new(self.world.state().machine_version.0);
        let planned = fresh.plan(flake, true);
        let problems = self.world.cluster.problems(crate::problems::Kind::Deployment);
        let World { cluster, oracle, tracker, .. } = &mut self.world;
        oracle.require(problems.is_empty(), PROBLEM, || problems.concat());
        oracle.require(planned.is_ok(), HISTORY, || format!("{planned:?}"));
        let Ok((deploy, _)) = planned else { return };
        fresh.submit(Command::Deploy(deploy)).unwrap();
        fresh.finish();
        let [ours, theirs] = [&cluster.state, fresh.state()].map(definitions);
        oracle.require(ours == theirs, HISTORY, || {
            let different = ours.iter().find(|(id, definition)| theirs.get(*id) != Some(definition));
            json!(different.map(|(id, definition)| (id, definition, theirs.get(id)))).to_string()
        });
        // `autostart` leaves a VM stopped only in a new cluster, and its new paths then wait.
        let sites = [&tracker.map().sites, &fresh.tracker.map().sites];
        oracle.require(sites[0] == sites[1] || !fresh.state().ingress.waiting.is_empty(), HISTORY, || {
            json!(sites).to_string()
        });
    }
}

/// The traces for each kind of fault.
fn faults(version: u32, seeds: impl Iterator<Item = u64>) -> BTreeMap<&'static str, Vec<String>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for seed in seeds {
        let mut user = User {
            world: World::new(version),
            flake: first_flake(),
            earlier: Vec::new(),
            random: seed,
            trace: Vec::new(),
        };
        user.deploy().unwrap();
        for _ in 0..STEPS_PER_SEED {
            user.act();
            let Some((fault, detail)) = user.world.oracle.fault.take() else { continue };
            let trace = format!("{fault}: {detail}\nseed {seed}\n{}\n\n", user.trace.join("\n"));
            found.entry(fault).or_default().push(trace);
            // A released version has frequent faults, which must not hide the others.
            if version == SUPPORTED_VERSIONS.newest.0 {
                break;
            }
        }
    }
    found
}

#[test]
fn no_sequence_of_deployments_breaks_a_plan_or_a_rollback() {
    let setting = |name, default| std::env::var(name).map_or(default, |value: String| value.parse().unwrap());
    let first = setting("BLIXARD_MODEL_SEED", 0);
    let seeds = first..first + setting("BLIXARD_MODEL_STEPS", 600) / STEPS_PER_SEED;
    let found = faults(SUPPORTED_VERSIONS.newest.0, seeds.chain(RARE_SEEDS));
    let shortest = |mut traces: Vec<String>| {
        traces.sort_by_key(String::len);
        traces.into_iter().take(TRACES_SHOWN)
    };
    assert!(found.is_empty(), "{}", found.into_values().flat_map(shortest).collect::<String>());
}

#[test]
fn sequences_find_the_faults_of_version_11() {
    let found = faults(11, 0..15);
    for fault in [oracle::OPEN, oracle::BACKUP, oracle::INCOMPLETE, NAME] {
        assert!(found.contains_key(fault), "{fault}: {:#?}", found.keys());
    }
}

/// The VM is stopped, so that no key needs a host that offers it.
#[test]
fn every_key_is_planned_recorded_and_rolled_back() {
    for edit in EDITS.iter() {
        let mut world = World::new(SUPPORTED_VERSIONS.newest.0);
        world.cluster.ok(Command::Secret(crate::model::command::SecretCommand::Set {
            id: "key".parse().unwrap(),
            ciphertext: "x".to_owned(),
        }));
        let mut flake = first_flake();
        flake[0].keys = edit.clone();
        world.begin(&written(&flake));
        let ids: Vec<_> =
            world.state().members_of(&vm("web")).into_iter().map(|(id, _)| id.clone()).collect();
        for id in &ids {
            world.cluster.ok(crate::fixture::desired(&id.to_string(), crate::model::Desired::Stopped));
        }
        world.finish();
        let before = definitions(world.state());

        flake[0].keys = json!({ "replicas": edit["replicas"] });
        let changes = world.changes(&written(&flake));
        world.deploy(&written(&flake));
        assert!(!changes.is_empty() && world.latest().0 == 2, "{edit}");
        world.roll_back();
        assert_eq!(definitions(world.state()), before, "{edit}");
    }
}
