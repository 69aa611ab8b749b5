//! Pins the frozen decisions on random clusters. The digest is that of the scheduler of version 9, and must not change.

use blixard_model::definition::VolumeKind;
use blixard_model::{Epoch, Sha256Hash};

use super::*;
use crate::fixture::{Cluster, facts, place, session, spec, vm, volume};
use crate::model::{Eligibility, Restart, Standby};

const DEVICE: &str = "0000:01:00.0";

/// A generator whose sequence no dependency can change.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn labels(&mut self) -> BTreeMap<String, String> {
        match self.below(5) {
            0 => [(LABEL_VM.to_owned(), format!("default/vm{}", self.below(8)))].into(),
            1 | 2 => [("app".to_owned(), self.below(2).to_string())].into(),
            _ => BTreeMap::new(),
        }
    }

    fn spec(&mut self) -> Definition {
        let mut spec = spec(50 * (1 + self.below(8)));
        spec.labels = self.labels();
        spec.placement.affinity = self.labels();
        spec.placement.anti_affinity = self.labels();
        spec.placement.priority = i32::from(self.one_in(3));
        spec.placement.strategy = if self.one_in(3) { Strategy::Binpack } else { Strategy::Spread };
        if self.one_in(4) {
            let zone = serde_json::json!({ "label": "app", "operator": "in", "values": ["1"] });
            spec.placement.preferences.push(serde_json::from_value(zone).unwrap());
        }
        spec.devices.extend(self.one_in(8).then(|| DEVICE.to_owned()));
        spec.disks.extend(self.one_in(6).then(|| volume("data", 100, VolumeKind::Local)));
        spec
    }

    /// Gives a VM a history that the scheduler considers.
    fn history(&mut self, vm: &mut Vm, hosts: u64) {
        let mut host = |chance| self.one_in(chance).then(|| NodeId(1 + self.below(hosts)));
        vm.last_host = vm.last_host.or(host(2));
        vm.moves_from = host(3);
        vm.failed_on.extend(host(4));
        let standby = |node| Standby { node, epoch: Epoch(1), has: [vm.target].into(), last_error: None };
        vm.standbys.next = host(2).map(standby);
        vm.standbys.before = host(4).map(standby);
        vm.balances = self.one_in(2);
        vm.rollout.group = self.one_in(3).then(|| crate::fixture::vm("group"));
        if self.one_in(6) {
            vm.preempted_by = Some(crate::fixture::vm(&format!("vm{}", self.below(8))));
            vm.restart = Restart::Requested;
        }
        if vm.run.host().is_none() {
            vm.failures = u32::from(self.one_in(4));
            let at = UnixMillis(0);
            let why = match self.below(3) {
                0 => Unplaced::Failed { reason: "".into(), at, generation: vm.target, host_failed: false },
                1 => Unplaced::Lost { node: NodeId(1) },
                _ => Unplaced::New,
            };
            vm.run = Run::Unplaced { why };
        }
    }
}

/// A cluster, and some of its placed VMs.
fn random_cluster(seed: u64) -> (ClusterState, Vec<VmId>) {
    let mut random = Random(seed);
    let hosts = 2 + random.below(8);
    let mut cluster = Cluster::with_hosts(&(1..=hosts).map(|host| (host, 1000)).collect::<Vec<_>>());
    for host in 1..=hosts {
        let mut facts = facts(100 * (3 + random.below(8)));
        facts.disk_mib = Some(100 * random.below(3));
        facts.policy.labels = random.labels();
        facts.policy.devices.extend(random.one_in(2).then(|| DEVICE.to_owned()));
        cluster.ok(session(host, 1, facts));
    }
    cluster.arm();
    let mut leaving = Vec::new();
    for name in (0..4 + 2 * hosts).map(|index| format!("vm{index}")) {
        cluster.deploy(&name, "a", random.spec());
        let is_placed = !random.one_in(4) && cluster.apply(place(&name, 1 + random.below(hosts), 1)).is_ok();
        leaving.extend((is_placed && random.one_in(2)).then(|| vm(&name)));
    }
    let mut state = cluster.state;
    for id in &leaving {
        let grown = random.spec();
        let digest = state.specs.digest_of(&grown);
        state.specs.insert(digest, &grown);
        state
            .vms
            .get_mut(id)
            .unwrap()
            .generations
            .values_mut()
            .for_each(|generation| generation.spec = digest);
    }
    state.vms.values_mut().for_each(|vm| random.history(vm, hosts));
    for node in state.nodes.values_mut().filter(|_| random.one_in(5)) {
        node.eligibility = Eligibility::Cordoned;
    }
    state.preemption = if random.one_in(2) { Preemption::On } else { Preemption::Off };
    (state, leaving)
}

#[test]
fn decisions_are_those_of_version_9() {
    let results: Vec<_> = (0..1000)
        .map(|seed| {
            let (state, leaving) = random_cluster(seed);
            destinations(&state, &leaving, UnixMillis(5000))
        })
        .collect();
    let rejected = results.iter().filter(|result| result.is_err()).count();
    assert!((200..800).contains(&rejected), "{rejected} of the clusters are rejected");
    let digest = Sha256Hash::of(&serde_json::to_vec(&results).unwrap());
    assert_eq!(digest.to_string(), "sha256-OWjgPsZ8ao8t+FV1x2XwP+jEDntaRa99uUGDgMKATbk=");
}
