//! A run in which one server recovers the cluster, the others boot with their old logs, and then rejoin.
//!
//! ```text
//! form ─► all crash ─► node 2 recovers ─► the others boot ─► each rejoins, and loses its leader meanwhile ─► all agree
//! ```

mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use blixard_convert::encode_envelope;
use blixard_core::cluster::recovery;
use blixard_core::model::ClusterState;
use blixard_core::model::command::Envelope;
use blixard_core::ports::consensus::Consensus as _;
use blixard_core::time::UnixMillis;
use blixard_model::{ClusterId, NodeId, RequestId};
use blixard_pki::{Authority, KeyFiles};
use blixard_raft::RaftNode;
use blixard_server::StateStore;
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use turmoil::Sim;

use crate::disk::Keep;
use crate::invariants::Violation;
use crate::net::Net;
use crate::profile::FaultProfile;
use crate::shared::{Machine, Phase, Shared, Status};
use crate::simulation::Report;

const FOUNDER: NodeId = NodeId(1);
const SURVIVOR: NodeId = NodeId(2);
const CLUSTER: ClusterId = ClusterId([1; 16]);
/// 2027-01-01.
const NOW: UnixMillis = UnixMillis(1_798_761_600_000);
const LIMIT: Duration = Duration::from_secs(30);
/// Longer than several election timeouts.
const PAUSE: Duration = Duration::from_secs(2);

/// What the nodes and the driver share.
#[derive(Clone)]
struct World {
    shared: Shared,
    /// Carries the calls that need no certificate. Cut links of `shared.net` stand for revoked certificates.
    open_net: Net,
    directory: Arc<TempDir>,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    is_recovered: bool,
    /// The nodes that have the order to rejoin, and those that have got their certificates.
    rejoining: BTreeSet<NodeId>,
    admitted: BTreeSet<NodeId>,
    /// How many writes each node has acknowledged since the recovery.
    writes: BTreeMap<NodeId, usize>,
}

impl World {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    fn files(&self, node: NodeId) -> KeyFiles {
        KeyFiles::below(&self.directory.path().join(node.to_string()))
    }

    fn raft(&self, id: NodeId) -> Option<RaftNode> {
        self.shared.up().into_iter().find(|(node, ..)| *node == id).map(|(_, raft, _)| raft)
    }

    /// The nodes that should be in the Raft group.
    fn members(&self) -> BTreeSet<NodeId> {
        let progress = self.progress();
        let is_member =
            |node: &NodeId| !progress.is_recovered || *node == SURVIVOR || progress.admitted.contains(node);
        self.shared.nodes().into_iter().filter(is_member).collect()
    }

    fn is_formed(&self) -> bool {
        let up = self.shared.up();
        let members = self.members();
        let voters = usize::try_from(self.shared.profile.voters).unwrap_or_default().min(members.len());
        let is_complete = |raft: &RaftNode| {
            let status = raft.raft_status();
            raft.is_admitted() && status.members.len() == members.len() && status.voters.len() == voters
        };
        members.iter().all(|member| up.iter().any(|(id, raft, _)| id == member && is_complete(raft)))
    }

    fn has_one_state(&self) -> bool {
        let digests: Vec<_> = (self.shared.up().into_iter())
            .filter_map(|(.., machine)| match machine {
                Machine::Server(state) => Some(state.digest_now()),
                Machine::Registers(_) => None,
            })
            .collect();
        digests.len() == self.shared.nodes().len()
            && digests.iter().all(|digest| Some(digest) == digests.first())
    }
}

pub(crate) fn run(profile: &FaultProfile, seed: u64) -> Report {
    let shared = Shared::new(profile.clone(), seed);
    let mut report = Report { profile: profile.name, seed, ..Report::default() };
    match Driver::new(&shared, seed) {
        Ok(mut driver) => {
            // Each step has recorded its own violation.
            let _ = driver.script();
            report.elapsed = driver.sim.elapsed();
            report.acknowledged = driver.world.progress().writes.values().sum();
        }
        Err(error) => {
            shared.invariants.violate(Violation::Stuck { waiting_for: format!("the set-up: {error:#}") });
        }
    }
    Report {
        violations: shared.invariants.violations(),
        events: shared.events(),
        digest: shared.net.digest(),
        ..report
    }
}

struct Driver {
    sim: Sim<'static>,
    world: World,
}

impl Driver {
    fn new(shared: &Shared, seed: u64) -> anyhow::Result<Self> {
        let world = World {
            shared: shared.clone(),
            open_net: Net::new(shared.rng.fork()),
            directory: Arc::new(tempfile::tempdir()?),
            progress: Arc::default(),
        };
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .tick_duration(Duration::from_millis(2))
            .simulation_duration(Duration::from_hours(1));
        let mut sim = builder.build();
        let authority = Authority::create(CLUSTER, NOW)?;
        for id in shared.nodes() {
            world.files(id).save_authority(&authority)?;
            shared.disk(id).power_on();
            let world = world.clone();
            sim.host(id.to_string(), move || node::run(world.clone(), id));
        }
        Ok(Self { sim, world })
    }

    /// Ends at the first violation.
    fn script(&mut self) -> Option<()> {
        let shared = self.world.shared.clone();
        let others: Vec<NodeId> = shared.nodes().into_iter().filter(|node| *node != SURVIVOR).collect();
        self.until("the cluster is formed", World::is_formed)?;
        self.pass(shared.rng.millis(100, 1000))?;
        for id in shared.nodes() {
            self.crash(id);
        }
        if let Err(error) = self.recover() {
            shared.invariants.violate(Violation::Stopped { node: SURVIVOR, reason: format!("{error:#}") });
        }
        for &id in &others {
            self.set_link(id, SURVIVOR, true);
        }
        self.boot(SURVIVOR);
        self.until("the survivor accepts a write", |world| world.progress().writes.contains_key(&SURVIVOR))?;
        for &id in &others {
            self.boot(id);
        }
        self.pass(PAUSE)?;
        for &id in &others {
            self.rejoin(id)?;
        }
        shared.enter(Phase::Quiet);
        self.pass(PAUSE)?;
        self.until("all nodes agree", World::has_one_state)
    }

    /// Does what `blixardd recover --confirm` does.
    fn recover(&self) -> anyhow::Result<()> {
        let shared = &self.world.shared;
        let disk = shared.disk(SURVIVOR);
        let state = StateStore::default();
        disk.power_on();
        let mut planned = None;
        let decide = |_| {
            planned = state.read(|state| recovery::plan(state, SURVIVOR, NOW)).ok();
            let commands = planned.iter().flat_map(recovery::Recovery::commands);
            let encode = |(request, command)| {
                encode_envelope(&Envelope { request: RequestId([request; 16]), at: NOW, by: None, command })
                    .ok()
            };
            (1..).zip(commands).filter_map(encode).collect::<Vec<_>>()
        };
        RaftNode::force_single_voter_on(&crate::node::options(shared, SURVIVOR), &state, decide, disk.log())?;
        let incarnation = planned.context("the survivor is no member")?.incarnation;
        let name = state.read(|state: &ClusterState| state.name_of(SURVIVOR)).parse()?;
        self.world.files(SURVIVOR).record_recovery(incarnation, name)?;
        self.world.progress().is_recovered = true;
        shared.event(&format!("node {SURVIVOR} recovers the cluster"));
        Ok(())
    }

    fn rejoin(&mut self, id: NodeId) -> Option<()> {
        let shared = self.world.shared.clone();
        self.crash(id);
        shared.disk(id).erase();
        let members = self.world.members();
        for other in shared.nodes() {
            self.set_link(id, other, !members.contains(&other));
        }
        // The log arrives slowly enough to be interrupted.
        shared.net.change(SURVIVOR, id, |link| link.delay = (20, 60));
        self.world.progress().rejoining.insert(id);
        self.boot(id);
        self.until("the log begins to arrive", |world| {
            world.raft(id).is_some_and(|raft| raft.raft_status().last_log.is_some())
        })?;
        self.set_link(id, SURVIVOR, true);
        self.pass(PAUSE)?;
        self.set_link(id, SURVIVOR, false);
        shared.net.change(SURVIVOR, id, |link| link.delay = (1, 5));
        self.until("the node is a member", |world| world.members().contains(&id) && world.is_formed())
    }

    fn set_link(&self, first: NodeId, second: NodeId, is_cut: bool) {
        for (from, to) in [(first, second), (second, first)] {
            self.world.shared.net.change(from, to, |link| link.cut = is_cut);
        }
    }

    fn crash(&mut self, id: NodeId) {
        let shared = &self.world.shared;
        shared.event(&format!("node {id} crashes"));
        shared.disk(id).power_off(Keep::Some(shared.rng.number()));
        shared.net.unplug(id);
        self.world.open_net.unplug(id);
        shared.set_status(id, Status::Down);
        self.sim.crash(id.to_string());
    }

    fn boot(&mut self, id: NodeId) {
        self.world.shared.disk(id).power_on();
        self.sim.bounce(id.to_string());
    }

    fn step(&mut self) -> Option<()> {
        let invariants = &self.world.shared.invariants;
        if let Err(error) = self.sim.step() {
            invariants
                .violate(Violation::Stuck { waiting_for: format!("the simulation itself failed: {error}") });
        }
        invariants.violations().is_empty().then_some(())
    }

    fn pass(&mut self, duration: Duration) -> Option<()> {
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Some(())
    }

    fn until(&mut self, waiting_for: &str, is_reached: impl Fn(&World) -> bool) -> Option<()> {
        let limit = self.sim.elapsed() + LIMIT;
        while !is_reached(&self.world) {
            if self.sim.elapsed() > limit {
                self.world
                    .shared
                    .invariants
                    .violate(Violation::Stuck { waiting_for: waiting_for.to_owned() });
            }
            self.step()?;
        }
        Some(())
    }
}
