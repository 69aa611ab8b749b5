//! What a host is granted: the whole set of vms it may run, and what it must keep.
//!
//! Which vms may concern a host is the [`Index`]'s to know; what is granted of them is read from the state itself.

mod index;
mod standby;

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::spec::Account;
use blixard_types::{ClosureRef, Epoch, GenerationNumber, NodeId, Spec, VmId, VolumeName};

use crate::state_machine::state::{ClusterState, Creation, Presence, Run, Vm, Volume, VolumeDisposition};

pub use index::{Index, Touched};
pub use standby::{StandbyCopy, WantedClosure};

/// Everything a host may run or must stop, at one revision. What is not in it has no business there.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AssignmentSet {
    /// The vms placed on the host.
    pub assignments: BTreeMap<VmId, Assignment>,
    /// The generations whose roots the host keeps, running or not.
    pub retained: BTreeMap<VmId, BTreeSet<GenerationNumber>>,
    /// What the host keeps of vms that run elsewhere.
    pub copies: BTreeMap<VmId, StandbyCopy>,
    /// The vms whose files the host removes, with their last placement, which is over.
    pub discarded: BTreeMap<VmId, Epoch>,
    /// The volumes that the host removes, with the placements that they were made for.
    pub deleted_volumes: BTreeMap<VmId, BTreeMap<VolumeName, Epoch>>,
}

impl AssignmentSet {
    /// Whether there is something to do about this vm.
    #[must_use]
    pub fn speaks_of(&self, vm: &VmId) -> bool {
        self.assignments.contains_key(vm)
            || self.discarded.contains_key(vm)
            || self.deleted_volumes.contains_key(vm)
            || self.copies.get(vm).is_some_and(|copy| copy.lacks.is_some())
    }
}

/// A vm that is placed on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The placement.
    pub epoch: Epoch,
    /// What the host does with it.
    pub intent: Intent,
}

/// What a host does with a vm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Intent {
    /// Runs it.
    Run(Box<RunIntent>),
    /// Stops it and says so; that ends the epoch.
    Stop,
    /// A newer server has said it in words that this version does not know. No server means it.
    Unreadable(Unreadable),
}

/// What is known of an intent that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    /// The generation that is to run; nothing where not even that is known.
    pub generation: Option<GenerationNumber>,
    /// What is wrong with it.
    pub reason: String,
}

/// What exactly is run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunIntent {
    /// The generation.
    pub generation: GenerationNumber,
    /// Its runner's closure.
    pub closure: ClosureRef,
    /// Its spec.
    pub spec: Spec,
    /// The nodes that have the closure, the likeliest first.
    pub sources: Vec<NodeId>,
    /// Its local volumes, all of which are on the host, or are made there now.
    pub volumes: BTreeMap<VolumeName, VolumeInstance>,
}

impl RunIntent {
    /// The same run with the account that it is under: the one that its spec names, or else one of the vm's own on its
    /// host. Whatever a host makes for a run (units, taps, images) is `spec.account`'s of what this gives.
    #[must_use]
    pub fn under(&self, own: Account) -> Self {
        let mut run = self.clone();
        run.spec.account.get_or_insert(own);
        run
    }
}

/// Which life of a volume is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeInstance {
    /// The placement that it was made for, or is made for.
    pub epoch: Epoch,
    /// Whether it was: then an image that is missing is not made again.
    pub made: Creation,
}

/// What the state grants a host.
#[must_use]
pub fn assignments_of(state: &ClusterState, host: NodeId) -> AssignmentSet {
    Index::of(state).assignments(state, host)
}

impl Index {
    /// What the state, which is the one that was last followed, grants a host.
    #[must_use]
    pub fn assignments(&self, state: &ClusterState, host: NodeId) -> AssignmentSet {
        let mut set = AssignmentSet::default();
        for id in self.vms_of(host) {
            let mut deleted = BTreeMap::new();
            // Of one name there may be several, of which all but one were given up: one goes after the other.
            for (name, image) in state.images_of(id) {
                if image.disposition == VolumeDisposition::Delete && image.node == host {
                    deleted.entry(name.clone()).or_insert(image.instance);
                }
            }
            if !deleted.is_empty() {
                set.deleted_volumes.insert(id.clone(), deleted);
            }
            let Some(vm) = state.vms.get(id) else { continue };
            if [vm.last_host, vm.came_from].contains(&Some(host)) {
                set.retained.insert(id.clone(), vm.generations.keys().copied().collect());
            }
            set.copies.extend(self.copy(state, vm, host).map(|copy| (id.clone(), copy)));
            if vm.discards() == Some(host) {
                set.discarded.insert(id.clone(), vm.last_epoch);
            }
            if let Run::Placed { node, epoch, .. } = vm.run
                && node == host
            {
                let intent = self.intent(state, (id, vm), host);
                set.assignments.insert(id.clone(), Assignment { epoch, intent });
            }
        }
        set
    }

    fn intent(&self, state: &ClusterState, (id, vm): (&VmId, &Vm), host: NodeId) -> Intent {
        let run = vm.target_generation().zip(state.target_spec(vm)).filter(|_| vm.wanted_there());
        let run = run.filter(|(_, spec)| state.has_volumes(id, spec, host));
        run.map_or(Intent::Stop, |(generation, spec)| {
            let (generation, closure) = (vm.target, generation.closure.clone());
            let sources = self.sources(state, &closure, host);
            let volumes = volumes(state, id, spec);
            Intent::Run(Box::new(RunIntent { generation, closure, spec: spec.clone(), sources, volumes }))
        })
    }

    /// The nodes that have, or had, a closure, and are there, the likeliest first: who has built one keeps it for as
    /// long as the generation is kept; who runs it, or ran it last, does likewise, whom its vm has left does until
    /// it runs elsewhere, and who keeps a copy of it has said so.
    fn sources(&self, state: &ClusterState, closure: &ClosureRef, host: NodeId) -> Vec<NodeId> {
        let (mut builders, mut hosts) = (Vec::new(), Vec::new());
        for vm in self.vms_with(closure).filter_map(|id| state.vms.get(id)) {
            for (number, generation) in vm.generations.iter().filter(|(_, one)| one.closure == *closure) {
                builders.extend(generation.builder);
                hosts.extend([vm.last_host, vm.came_from].into_iter().flatten());
                let copies = vm.standbys.iter().filter(|one| one.has.contains(number));
                hosts.extend(copies.map(|one| one.node));
            }
        }
        let mut found = BTreeSet::new();
        let others = builders.into_iter().chain(hosts).filter(|&node| node != host);
        let mut sources: Vec<_> =
            others.filter(|node| state.nodes.contains_key(node) && found.insert(*node)).collect();
        // Asking one that is gone takes a while.
        sources.sort_by_key(|node| state.nodes.get(node).is_some_and(|node| node.presence == Presence::Lost));
        sources
    }
}

fn volumes(state: &ClusterState, id: &VmId, spec: &Spec) -> BTreeMap<VolumeName, VolumeInstance> {
    // What may have been begun may also be missing, and is made then.
    let made =
        |record: &Volume| if record.made == Creation::Begun { Creation::Reserved } else { record.made };
    let instance = |record: &Volume| VolumeInstance { epoch: record.instance, made: made(record) };
    let recorded = state.local_volumes(id, spec);
    recorded.filter_map(|(name, _, record)| Some((name, instance(record?)))).collect()
}

#[cfg(test)]
mod tests;
