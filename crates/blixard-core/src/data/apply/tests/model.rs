//! Random sequences of users' commands against the state machine, its planners and its grants. The hosts are models that know
//! which writes each image and each copy holds.
//!
//! `BLIXARD_MODEL_STEPS` sets the number of commands.

mod host;
mod oracle;
mod user;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VolumeName;

use self::host::Host;
use self::oracle::{Content, Oracle};
use self::user::App;
use crate::cluster::state::version::{SUPPORTED_VERSIONS, StateMachineVersion};
use crate::data::backups::ListedBackup;
use crate::fixture::Cluster;
use crate::model::command::{Command, DataCommand, OperationRequest, Outcome, RolloutCommand};
use crate::model::{ClusterState, Feature};

/// The commands of one sequence. Short ones keep a failure readable.
const STEPS_PER_SEED: u64 = 40;

/// Sequences with a rare combination.
const RARE_SEEDS: [u64; 10] = [
    151,  // a backup during the revert of a rename
    253,  // a restore that lacks a volume with a rival image
    326,  // a rename that a recovery forgets
    598,  // a restore over an import
    840,  // the loss of the source of a cancelled move
    1124, // a rename before the first start
    1340, // pruning after the revert of a rename
    1398, // a restore that a recovery forgets
    1536, // a recovery that finds the copy of a failed move
    1576, // `volume forget` during a restore
];

/// From this seed on, each application keeps its first volume in a share: one a relative share, and the other one in place.
const SHARE_SEEDS: u64 = 1 << 32;
/// With this bit, a seed has the default of `update.rollbackData` in place of `true`.
const AUTOMATIC_SEEDS: u64 = 1 << 31;
const PLACE: &str = "/tank/app";

fn facts() -> crate::model::NodeFacts {
    let mut facts = crate::fixture::facts(4096);
    facts.policy.sharing.directories.insert(PLACE.to_owned(), crate::model::DirectoryUse::Write);
    facts
}

type Contents = BTreeMap<VolumeName, Content>;

struct World {
    cluster: Cluster,
    hosts: BTreeMap<u64, Host>,
    repository: Vec<(ListedBackup, Contents)>,
    flake: [App; 2],
    /// The flake before its last change.
    previous: [App; 2],
    cluster_backup: Option<ClusterState>,
    oracle: Oracle,
    random: u64,
    is_automatic: bool,
    trace: Vec<String>,
}

impl World {
    fn new(seed: u64, version: StateMachineVersion) -> Self {
        let mut cluster = Cluster::with_hosts(&[(1, 4096), (2, 4096), (3, 4096)]);
        cluster.state.machine_version = version;
        cluster.add_repository();
        // Half of the sequences move their VMs while stopped.
        let label = if seed.is_multiple_of(2) { "plain" } else { "blixard/no-qmp" };
        let mut flake = [App::new(["db", "pg"], true, label), App::new(["web", "site"], false, label)];
        if seed >= SHARE_SEEDS {
            for node in 1..=3 {
                cluster.ok(crate::fixture::session(node, 1, facts()));
            }
            [flake[0].share, flake[1].share] =
                if seed.is_multiple_of(2) { [PLACE, "var"] } else { ["var", PLACE] }.map(Some);
        }
        let hosts = (1..=3).map(|node| (node, Host::default())).collect();
        Self {
            cluster,
            hosts,
            repository: Vec::new(),
            flake,
            previous: flake,
            cluster_backup: None,
            oracle: Oracle::default(),
            random: seed,
            is_automatic: seed & AUTOMATIC_SEEDS != 0,
            trace: Vec::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % limit
    }

    fn pick<T>(&mut self, mut all: Vec<T>) -> Option<T> {
        (!all.is_empty()).then(|| all.swap_remove(self.below(all.len())))
    }

    /// Returns whether the command was accepted.
    fn submit(&mut self, command: Command) -> bool {
        let outgoing: Vec<_> = self.cluster.state.rollouts.pruned.clone().into_iter().collect();
        let is_requested = matches!(command, Command::DeleteVm { .. } | Command::Deploy(_));
        let outcome = self.cluster.apply(command);
        if matches!(outcome, Ok(Outcome::Changed { .. })) && self.cluster.state.has(Feature::DataIdentity) {
            assert!(
                self.cluster.state.is_settled(self.cluster.at),
                "settling twice changes the state: {:#?}",
                self.trace
            );
        }
        if !is_requested {
            for (id, number) in &outgoing {
                self.oracle.check_pruning(&self.cluster.state, id, *number);
            }
        }
        outcome.is_ok()
    }

    /// The leader and each host take one step.
    fn tick(&mut self) {
        self.cluster.at.0 += 5000;
        let state = &self.cluster.state;
        let now = self.cluster.at;
        let mut commands = self.cluster.placement_commands(now);
        let drain = crate::scheduler::drain::plan(state, now);
        commands.extend(drain.operations.into_iter().map(|(vm, operation)| {
            Command::Data(DataCommand::Begin { vm, request: OperationRequest::Move(operation) })
        }));
        commands.push(Command::Rollout(RolloutCommand::Advance));
        for command in commands {
            self.submit(command);
        }
        let before = self.stored_lines();
        for node in self.hosts.keys().copied().collect::<Vec<_>>() {
            if self.below(5) > 0 {
                self.run_host(node);
            }
        }
        self.oracle.check_kept(&before, &self.stored_lines());
    }

    /// The data of which some image or copy exists.
    fn stored_lines(&self) -> BTreeSet<u64> {
        let backups = self.repository.iter().flat_map(|(_, contents)| contents.values());
        self.hosts.values().flat_map(Host::contents).chain(backups).map(|content| content.line).collect()
    }
}

/// The shortest trace for each kind of fault.
fn faults(
    version: StateMachineVersion,
    seeds: impl Iterator<Item = u64>,
) -> BTreeMap<&'static str, Vec<String>> {
    let mut found: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for seed in seeds {
        let mut world = World::new(seed, version);
        world.trace.push(format!("seed {seed}"));
        for step in 0..STEPS_PER_SEED {
            world.cluster.at.0 += 1000;
            if step == 0 {
                world.deploy(false);
            } else {
                world.act();
            }
            // Many commands meet the work of the previous one.
            for _ in 0..[0, 1, 2, 4, 7, 12, 16, 16][world.below(8)] {
                world.tick();
            }
            if let Some(fault) = world.oracle.fault {
                if found.get(fault).is_none_or(|known| world.trace.len() < known.len()) {
                    found.insert(fault, world.trace);
                }
                break;
            }
        }
    }
    found
}

#[test]
fn no_sequence_of_commands_loses_data_or_serves_the_wrong_data() {
    let steps = std::env::var("BLIXARD_MODEL_STEPS").map_or(600, |steps| steps.parse().unwrap());
    let seeds =
        (0..steps / STEPS_PER_SEED).flat_map(|seed| [seed, SHARE_SEEDS + seed, AUTOMATIC_SEEDS + seed]);
    let found = faults(SUPPORTED_VERSIONS.newest, seeds.chain(RARE_SEEDS));
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn model_finds_the_faults_of_version_10() {
    let mut missing = vec![oracle::DAMAGED, oracle::EMPTY, oracle::LAST_BACKUP, oracle::UNREQUESTED];
    for seed in 0..100 {
        let found = faults(StateMachineVersion(10), std::iter::once(seed));
        missing.retain(|fault| !found.contains_key(fault));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no seed finds {missing:?}");
}
