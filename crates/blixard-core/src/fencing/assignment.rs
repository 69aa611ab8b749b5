//! The content of a grant (the leader's reply to a host's heartbeat): the complete set of VMs that a host may run, and
//! the data that it must keep.
//!
//! The [`Index`] finds the VMs that may concern a host. The assignments themselves are read from the state.

pub mod data;
mod expectations;
mod index;
mod standby;
pub mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_model::definition::{Account, MovePolicy, NetworkMode};
use blixard_model::network::AddressRange;
use blixard_model::{
    ClosureRef, Definition, DeploymentId, Epoch, GenerationNumber, NodeId, Sha256Hash, StartOrders, VmId,
    VolumeName,
};

use crate::data::state::{MoveMethod, OperationPhase};
use crate::model::{ClusterState, Creation, InPartition, Presence, Run, Vm, Volume, VolumeDisposition};

pub use expectations::Expectations;
pub use index::{AffectedHosts, Index};
pub use standby::{StandbyCopy, WantedClosure};

/// Everything that a host may run or must stop, at one revision. A VM that is not in the set must not run there.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AssignmentSet {
    /// The VMs placed on the host. Here and below, the keys are the names of their instances.
    pub assignments: BTreeMap<VmId, Assignment>,
    /// The VM generations whose closures the host protects from garbage collection, whether or not they run.
    pub retained: BTreeMap<VmId, BTreeSet<GenerationNumber>>,
    /// The standby copies: closures that the host keeps for VMs that run elsewhere, so that they can fail over quickly.
    pub copies: BTreeMap<VmId, StandbyCopy>,
    /// The deleted VMs whose files the host must remove, each with the epoch of its last placement.
    pub discarded: BTreeMap<VmId, Epoch>,
    /// The volumes that the host must delete. Each has the epoch in which it was created, which distinguishes it from
    /// later volumes with the same name.
    pub deleted_volumes: BTreeMap<VmId, BTreeMap<VolumeName, Epoch>>,
    /// The deployment in progress for each VM that has one. The host uses it only as a trace ID.
    pub deployments: BTreeMap<VmId, DeploymentId>,
    pub data: Box<data::DataOrders>,
    /// The VM of each instance that does not have its VM's name.
    pub names: BTreeMap<VmId, VmId>,
}

impl AssignmentSet {
    /// Whether these assignments require the host to do anything for this VM.
    pub fn concerns(&self, vm: &VmId) -> bool {
        self.assignments.contains_key(vm)
            || self.discarded.contains_key(vm)
            || self.deleted_volumes.contains_key(vm)
            || self.copies.get(vm).is_some_and(|copy| copy.lacks.is_some())
    }
}

/// A VM that is placed on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The placement's epoch: a number that grows each time the VM is placed on a host.
    pub epoch: Epoch,
    pub intent: Intent,
}

/// What a host must do with a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Intent {
    /// Run the VM.
    Run(Box<RunIntent>),
    /// Start a hypervisor that receives the guest's memory from another host. The epoch is only reserved, so the guest
    /// must not execute (lease rule R17).
    Receive(Box<RunIntent>),
    /// Stop the VM and report the stop, which ends this placement of the VM.
    Stop,
    /// Stop the VM immediately, without a graceful shutdown.
    Kill,
    /// A newer server sent an instruction for the VM that this version of Blixard cannot decode. No server sends this
    /// variant itself.
    Unreadable(Unreadable),
}

/// The parts that could be read of a leader's instruction for a VM, when the rest could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    /// The VM generation to run, if that part of the leader's instruction could be decoded.
    pub generation: Option<GenerationNumber>,
    /// Why the host cannot decode the VM's assignment.
    pub reason: String,
}

/// Everything that a host needs to run one generation of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunIntent {
    pub generation: GenerationNumber,
    /// The Nix closure of the runner, the package that starts the VM.
    pub closure: ClosureRef,
    pub spec: Definition,
    pub orders: StartOrders,
    /// The nodes to fetch the closure from, ordered by how likely they are to have it.
    pub sources: Vec<NodeId>,
    /// The VM's local volumes. Each is on this host already, or must be created there.
    pub volumes: BTreeMap<VolumeName, VolumeInstance>,
    pub network: Attachment,
    /// If the VM's unit was started with this generation, it goes on as `generation` without a restart.
    pub continues: Option<GenerationNumber>,
    pub expectations: Option<Expectations>,
}

/// How a host connects a VM to a network. Within an epoch, it changes only together with the generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Attachment {
    /// The VM has no `network` key or the mode `none`, or it was placed while the cluster network was disabled.
    #[default]
    None,
    /// The VM has this address in the cluster network.
    Cluster { address: Ipv4Addr, range: AddressRange },
    /// The VM is on the host's LAN, with this MAC address.
    Lan { mac: [u8; 6] },
}

impl Attachment {
    /// The attachment of a VM that runs `spec`.
    pub fn of(state: &ClusterState, id: &VmId, spec: &Definition) -> Self {
        let attachment = match spec.network_mode() {
            Some(NetworkMode::Cluster) => {
                let allocated = state.network.addresses.get(id).zip(state.network.range);
                allocated.map(|(&address, range)| Self::Cluster { address, range })
            }
            Some(NetworkMode::Lan) => lan_mac(state, id, "").map(|mac| Self::Lan { mac }),
            Some(NetworkMode::None) | None => None,
        };
        attachment.unwrap_or_default()
    }
}

/// DHCP reservations depend on this address, so its derivation must never change.
fn lan_mac(state: &ClusterState, id: &VmId, suffix: &str) -> Option<[u8; 6]> {
    let name = format!("{}{suffix}", state.key_name(id));
    let seed = [&b"blixard lan mac "[..], &state.identity?.cluster.0[..], name.as_bytes()].concat();
    let Sha256Hash([first, second, third, fourth, fifth, sixth, ..]) = Sha256Hash::of(&seed);
    // The two low bits of the first byte mark a locally administered unicast address.
    Some([(first & 0xfc) | 0x02, second, third, fourth, fifth, sixth])
}

pub(crate) fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

impl RunIntent {
    /// Returns these run instructions with the Unix account that the VM will use: the one in the spec, or else `account`,
    /// the VM's dedicated account on its host. Units, taps and images belong to `spec.account` of the result.
    #[must_use]
    pub fn under(&self, account: Account) -> Self {
        let mut run = self.clone();
        run.spec.account.get_or_insert(account);
        run
    }
}

/// Identifies one instance of a volume. A volume that is created again under the same name is a new instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeInstance {
    /// The epoch for which the volume was created or reserved. It distinguishes this volume from others with the same
    /// name.
    pub epoch: Epoch,
    /// Whether the volume's disk image was already created. If so, a missing image is an error and is not created
    /// again.
    pub made: Creation,
    /// The name of its image in Ceph.
    pub rbd: Option<String>,
}

/// Computes from the cluster state which VMs a host must run or stop.
pub fn assignments_of(state: &ClusterState, host: NodeId) -> AssignmentSet {
    Index::of(state).assignments(state, host)
}

impl Index {
    /// The VMs that a host must run or stop. `state` must be the cluster state that this index was last updated from.
    pub fn assignments(&self, state: &ClusterState, host: NodeId) -> AssignmentSet {
        let mut set = AssignmentSet::default();
        for id in self.vms_of(host) {
            let mut deleted = BTreeMap::new();
            // A VM may have several disk images with the same volume name, all but one of them abandoned. They are
            // deleted one at a time.
            for (name, image) in state.images_of(id) {
                if image.disposition == VolumeDisposition::Delete && image.stored_on() == Some(host) {
                    deleted.entry(name.clone()).or_insert(image.instance);
                }
            }
            if !deleted.is_empty() {
                set.deleted_volumes.insert(id.clone(), deleted);
            }
            set.data.add(state, id, host);
            let Some(vm) = state.vms.get(id) else { continue };
            self.assign(state, id, vm, host, &mut set);
        }
        set
    }

    fn assign(&self, state: &ClusterState, id: &VmId, vm: &Vm, host: NodeId, set: &mut AssignmentSet) {
        let name = state.instance_name(id).for_host();
        let spare = state.spare_name(id);
        let copy = self.arriving_copy(state, id, host).or_else(|| self.copy(state, vm, host));
        set.assignments.extend(self.reservation(state, id, host).map(|reserved| (name.clone(), reserved)));
        if [vm.last_host, vm.came_from].contains(&Some(host)) || copy.is_some() && spare.is_some() {
            // A GC root has the name of the instance for which it was made.
            for name in
                [name.clone()].into_iter().chain(spare.into_iter().flat_map(|spare| [id.clone(), spare]))
            {
                set.retained.entry(name).or_default().extend(vm.generations.keys().copied().chain(vm.booted));
            }
        }
        set.copies.extend(copy.map(|copy| (name.clone(), copy)));
        if vm.discards() == Some(host) && name == *id {
            set.discarded.insert(id.clone(), vm.last_epoch);
        }
        if let Run::Placed { node, epoch, .. } = vm.run
            && node == host
        {
            set.deployments.extend(trace::deployment_of(state, id).map(|trace| (name.clone(), trace)));
            set.names.extend((name != *id).then(|| (name.clone(), id.clone())));
            set.assignments.insert(name, Assignment { epoch, intent: self.intent(state, id, vm, host) });
        }
    }

    fn intent(&self, state: &ClusterState, id: &VmId, vm: &Vm, host: NodeId) -> Intent {
        let is_sealed =
            state.data.pending_move(id).is_some_and(|(open, _)| open.phase == OperationPhase::Switching);
        if is_sealed || vm.kill_epoch == Some(vm.current_epoch()) {
            return Intent::Kill;
        }
        // A withdrawn replica keeps running until its clients have left.
        let runs = vm.should_keep_placement()
            || state.rollouts.withdrawn.contains_key(id) && state.blocker(id).is_none();
        let has_volumes = state.target_spec(vm).is_some_and(|spec| state.has_volumes(id, spec, host));
        if !runs || !has_volumes || state.needs_own_name(id, vm) {
            return Intent::Stop;
        }
        self.run_intent(state, id, host, vm.in_partition).map_or(Intent::Stop, Intent::Run)
    }

    fn run_intent(
        &self,
        state: &ClusterState,
        id: &VmId,
        host: NodeId,
        in_partition: InPartition,
    ) -> Option<Box<RunIntent>> {
        let vm = state.vms.get(id)?;
        let closure = vm.target_generation()?.closure.clone();
        let mut spec = state.target_spec(vm)?.clone();
        let volumes = volumes(state, id, &spec);
        let network = Attachment::of(state, id, &spec);
        spec.placement.on_partition = in_partition.for_host(&spec);
        // No host needs these keys.
        (spec.live_migration, spec.placement.move_policy) = (false, MovePolicy::Auto);
        if let Some(run) = vm.task.current().filter(|run| !run.arguments.is_empty()) {
            spec.arguments = Some(run.arguments.clone());
        }
        let owner = state.owner_of(id);
        if let Some(identity) = &mut spec.identity
            && (!state.instance_name(id).is_named(owner) || state.key_name(owner) != owner)
        {
            let host_name = identity.host_name_of(owner);
            let machine_id = identity.machine_id_of(state.key_name(owner));
            (identity.host_name, identity.machine_id) = (Some(host_name), Some(machine_id));
        }
        let lans = spec.network.iter_mut().flat_map(|network| &mut network.lans);
        for (name, lan) in lans.filter(|(_, lan)| lan.mac.is_none()) {
            lan.mac = lan_mac(state, owner, &format!(" {name}")).map(mac_text);
        }
        name_contested_hosts(state, owner, &mut spec);
        if let Some((name, record)) = state.growing_volume(id) {
            for volume in spec.disks.iter_mut().filter(|volume| volume.name == name.as_str()) {
                volume.size_mib = record.size_mib;
            }
        }
        let sources = self.sources(state, &closure, host);
        let continues = state.continued_generation(vm);
        Some(Box::new(RunIntent {
            generation: vm.target,
            closure,
            spec,
            orders: StartOrders {
                switch: state.switch_order(id, vm),
                awaits_snapshot: state.fetches_before_trial(id),
            },
            sources,
            volumes,
            network,
            continues,
            expectations: Expectations::of(state, id),
        }))
    }

    fn arriving_copy(&self, state: &ClusterState, id: &VmId, host: NodeId) -> Option<StandbyCopy> {
        let (operation, moved) = state.data.pending_move(id).filter(|(_, moved)| moved.to == host)?;
        let vm = state.vms.get(id)?;
        let is_fetching = operation.phase == OperationPhase::Fetching;
        let lacks = if is_fetching { self.wanted_closure(state, vm, host) } else { None };
        Some(StandbyCopy { epoch: moved.epoch, retained: vm.generations.keys().copied().collect(), lacks })
    }

    fn reservation(&self, state: &ClusterState, id: &VmId, host: NodeId) -> Option<Assignment> {
        let (operation, moved) = state.data.pending_move(id)?;
        let is_prepared = !matches!(
            operation.phase,
            OperationPhase::Preparing | OperationPhase::Fetching | OperationPhase::Comparing
        );
        if moved.to != host || moved.method != MoveMethod::Live || !is_prepared {
            return None;
        }
        let mut run = self.run_intent(state, id, host, moved.in_partition)?;
        // The waiting hypervisor stays if a deployment changes only settings. It is updated in place after the commit.
        run.generation = operation.generation.unwrap_or(run.generation);
        run.continues = None;
        run.volumes.values_mut().for_each(|volume| volume.epoch = moved.epoch);
        Some(Assignment { epoch: moved.epoch, intent: Intent::Receive(run) })
    }

    /// The cluster nodes that have or had a closure, most likely first. A builder keeps the closure as long as the
    /// generation exists, and so does the current or last host. A previous host keeps it until the VM runs elsewhere. A
    /// standby host has reported its copy.
    fn sources(&self, state: &ClusterState, closure: &ClosureRef, host: NodeId) -> Vec<NodeId> {
        let mut builders = Vec::new();
        let mut hosts = Vec::new();
        for vm in self.vms_with(closure).filter_map(|id| state.vms.get(id)) {
            for (number, generation) in
                vm.generations.iter().filter(|(_, generation)| generation.closure == *closure)
            {
                builders.extend(generation.builder);
                hosts.extend([vm.last_host, vm.came_from].into_iter().flatten());
                let copies = vm.standbys.iter().filter(|standby| standby.has.contains(number));
                hosts.extend(copies.map(|standby| standby.node));
            }
        }
        let mut found = BTreeSet::new();
        let is_member = |node: &NodeId| state.nodes.get(node).is_some_and(|node| !state.is_cut_off(node));
        let others = builders.into_iter().chain(hosts).filter(|&node| node != host);
        let mut sources: Vec<_> = others.filter(|node| is_member(node) && found.insert(*node)).collect();
        // Lost nodes are the last sources to fetch from, because connecting to them times out slowly.
        sources.sort_by_key(|node| state.nodes.get(node).is_some_and(|node| node.presence == Presence::Lost));
        sources
    }
}

/// Gives HTTP checks their `Host` header if the host's network map lacks it, because another VM still serves the domain.
fn name_contested_hosts(state: &ClusterState, id: &VmId, spec: &mut Definition) {
    let ingress = &state.ingress;
    let workload = state.workload_of(id);
    let is_contested = ingress.waiting.contains_key(workload)
        || !ingress.contested.is_empty()
            && ingress.claims_of(workload).any(|site| ingress.contested.contains_key(&site.location()));
    if !is_contested {
        return;
    }
    let Some(routes) = ingress.routes.get(workload) else { return };
    let original = spec.clone();
    for check in &mut spec.health.checks {
        check.target.default_host(|port| ClusterState::host_name_of(routes, &original, port));
    }
}

fn volumes(state: &ClusterState, id: &VmId, spec: &Definition) -> BTreeMap<VolumeName, VolumeInstance> {
    // If the creation of a disk image was interrupted, the image may be missing, and the host must then create it.
    let instance = |record: &Volume| VolumeInstance {
        epoch: record.instance,
        made: if record.made == Creation::Begun { Creation::Reserved } else { record.made },
        rbd: record.rbd.clone(),
    };
    let recorded = state.managed_volumes(id, spec);
    recorded.filter_map(|(name, _, record)| Some((name, instance(record?)))).collect()
}

#[cfg(test)]
mod tests;
