//! Plans the recovery of a cluster from a single surviving server.
//!
//! Chooses the number of the new incarnation and describes the consequences to the operator. Out of scope: how the
//! server becomes the only voter.

mod text;
mod tokens;

use std::collections::BTreeMap;

use blixard_model::{Incarnation, NodeId, NodeName, RequestId, VmId, VolumeId};

pub use self::tokens::RecoveredTokens;
use crate::data::state::LastBackup;
use crate::model::command::{Command, Envelope, FenceCommand, MembershipCommand};
use crate::model::{ClusterState, Deletion, Feature, LeaderStamp, SourceId, Vm};
use crate::time::UnixMillis;

/// The date 2020-01-01, in minutes since 1970. Incarnation numbers that are derived from the time count from this date.
const EPOCH_MINUTES: u64 = 26_297_280;

/// The effects of a recovery on the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// The surviving server, from which the cluster is recovered.
    pub survivor: NodeId,
    /// The cluster's incarnation after the recovery. Each recovery or restore raises this number.
    pub incarnation: Incarnation,
    /// Age of the newest cluster event that the surviving server knows.
    pub newest_ms: Option<u64>,
    /// The nodes that the recovery excludes from the cluster, until they rejoin.
    pub cut_off: Vec<NodeName>,
    /// Number of placed VMs that will be rescheduled.
    pub placed: usize,
    /// No VM is placed for this long after the recovery, so that all earlier leases can expire. It is 0 if every other
    /// node is confirmed to be off.
    pub quarantine_ms: u64,
    /// Volumes on the nodes that the recovery excludes from the cluster. Their VMs wait for them.
    pub volumes: Vec<(VolumeId, NodeName)>,
    /// VMs that may keep running without a deadline, on the nodes that the recovery excludes.
    pub kept: Vec<(VmId, NodeName)>,
    /// The hosts that the recovery excludes and that never confirmed a lease deadline. Their VMs may still run, so no
    /// VM is placed while such a host remains.
    pub unfenced: Vec<NodeName>,
    /// The nodes that the recovery excludes and that the operator confirms to be powered off.
    pub off: Vec<NodeOff>,
    /// The backup that the state comes from, or `None` for the server's own log.
    pub backup: Option<BackupSource>,
    /// After a restore from a backup, the volumes that the restored state records on this server.
    pub own_volumes: Vec<VolumeId>,
    /// The flakes that must be deployed again, with the VMs whose closures the survivor may lack.
    pub flakes: BTreeMap<SourceId, Vec<VmId>>,
    pub tokens: RecoveredTokens,
    /// Whether the state has a policy, which may be older than the last one that was applied.
    pub has_policy: bool,
    /// The operations and the updates with `rollbackData` that the recovery ends.
    pub ended: Vec<String>,
    /// Each VM's last backup, as far as the state knows.
    pub backups: BTreeMap<VmId, LastBackup>,
    /// Whether the state is too old to accept changes, so that the recovery first raises its version.
    pub is_outdated: bool,
}

/// A node that the operator confirms to be powered off, during a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeOff {
    pub node: NodeId,
    pub name: NodeName,
    /// Whether the recovery removes the powered-off node from the cluster. A node that still has volumes or VMs stays
    /// listed.
    pub removed: bool,
}

/// The backup that a cluster is restored from, and the machine that restores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSource {
    pub age_ms: u64,
    /// The node name in the configuration of the machine that restores the backup.
    pub name: NodeName,
    /// Whether the backup contains a node with the same name as the restoring machine.
    pub replaces: bool,
}

/// Why a server cannot recover the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CannotRecover {
    #[error("this node is not in a cluster")]
    NoCluster,
    #[error("this node ({0}) is not a member of the cluster according to its own state")]
    NoMember(NodeId),
    #[error("invalid --node-off: the cluster has no node named {0}")]
    UnknownNode(NodeName),
    #[error("invalid --node-off: {0} is this server")]
    SurvivorOff(NodeName),
}

/// Plans a recovery in which `survivor` continues without the other nodes.
pub fn plan(state: &ClusterState, survivor: NodeId, now: UnixMillis) -> Result<Recovery, CannotRecover> {
    if state.identity.is_none() {
        return Err(CannotRecover::NoCluster);
    }
    if !state.nodes.contains_key(&survivor) {
        return Err(CannotRecover::NoMember(survivor));
    }
    let gone = |id: NodeId| if id == survivor { None } else { Some(state.nodes.get(&id)?.name.clone()) };
    let volumes = state.volumes.iter().flat_map(|(vm, volumes)| {
        let id = move |name| VolumeId { vm: vm.clone(), name };
        volumes.iter().filter_map(move |(name, volume)| Some((id(name.clone()), gone(volume.stored_on()?)?)))
    });
    let kept = state.vms.iter().filter(|(_, vm)| vm.run.host().is_some() && state.outlives_recovery(vm));
    let moves = |vm: &&Vm| vm.run.host().is_some() && !state.outlives_recovery(vm);
    let last_backup = |id: &VmId| match state.local_backup(id).and_then(|local| gone(local.node)) {
        Some(host) => LastBackup::OnlyOn(host.to_string()),
        None => state.last_backup(id, now),
    };
    Ok(Recovery {
        survivor,
        incarnation: next_incarnation(state.incarnation(), now),
        newest_ms: state.events.iter().last().map(|event| now.since(event.at)),
        cut_off: state.nodes.keys().filter_map(|&id| gone(id)).collect(),
        placed: state.vms.values().filter(moves).count(),
        quarantine_ms: state.recovery_quarantine_ms(),
        volumes: volumes.collect(),
        kept: kept.filter_map(|(id, vm)| Some((id.clone(), gone(vm.run.host()?)?))).collect(),
        unfenced: state.unfenced().filter_map(gone).collect(),
        off: Vec::new(),
        backup: None,
        own_volumes: Vec::new(),
        flakes: flakes(state, |vm| !has_closure(survivor, vm)),
        tokens: RecoveredTokens::of(state, now),
        has_policy: state.access.policy.is_some(),
        ended: open_work(state),
        backups: state.volumes.keys().map(|id| (id.clone(), last_backup(id))).collect(),
        is_outdated: !state.machine_version.is_supported(),
    })
}

fn open_work(state: &ClusterState) -> Vec<String> {
    let operations = state.data.operations.values().filter(|open| !open.is_rename());
    let operations = operations.map(|open| format!("{} {} of {}", open.noun(), open.id, open.vm));
    operations.chain(state.data.trials.keys().map(|id| format!("the update of {id}"))).collect()
}

/// Whether the cluster state records that the node has the Nix closure of the generation that the VM should run.
fn has_closure(node: NodeId, vm: &Vm) -> bool {
    let built = vm.target_generation().is_some_and(|target| target.builder == Some(node));
    let runs = vm.run.host() == Some(node) && vm.run.generation() == Some(vm.target);
    built || runs || vm.standbys.iter().any(|copy| copy.node == node && copy.has.contains(&vm.target))
}

/// Groups the VMs that match `include` by their flake.
fn flakes(state: &ClusterState, include: impl Fn(&Vm) -> bool) -> BTreeMap<SourceId, Vec<VmId>> {
    let mut flakes = BTreeMap::<_, Vec<_>>::new();
    for (id, vm) in state.vms.iter().filter(|(_, vm)| vm.deletion == Deletion::Keep && include(vm)) {
        flakes.entry(vm.source.clone()).or_default().push(id.clone());
    }
    flakes
}

/// Returns an incarnation higher than `last`. It is derived from the time, because another recovery may have started
/// from the same state: two recoveries that start in different minutes get different incarnations.
fn next_incarnation(last: Incarnation, now: UnixMillis) -> Incarnation {
    let minutes = (now.0 / 60_000).saturating_sub(EPOCH_MINUTES);
    Incarnation(minutes.max(last.0.saturating_add(1)))
}

impl Recovery {
    /// The replicated command that completes the recovery by starting a new cluster incarnation.
    pub fn command(&self) -> Command {
        let incarnation = self.incarnation;
        let survivor = Some(self.survivor);
        Command::Fence(FenceCommand::BeginIncarnation { incarnation, survivor })
    }

    /// All commands of the recovery, in order: [`Self::command`], those for the nodes that the operator confirms to
    /// be powered off, and the revocation of API tokens.
    pub fn commands(&self) -> Vec<Command> {
        let lost = self.off.iter().map(|off| Command::Fence(FenceCommand::DeclareLost { node: off.node }));
        let removed = self.off.iter().filter(|off| off.removed).map(|off| remove(off.node));
        // The daemon goes further when it starts, unless `cluster.hold_version` keeps it there.
        let upgrade = self
            .is_outdated
            .then_some(Command::AnnounceVersion { node: self.survivor, newest: Feature::Changes.since() });
        let begin = upgrade.into_iter().chain([self.command()]);
        begin.chain(lost).chain(removed).chain(self.tokens.commands()).collect()
    }

    /// The command that follows [`Self::commands`] in the log's `term`, if no other node can hold a lease.
    pub fn end_of_quarantine(&self, term: u64) -> Option<Command> {
        let stamp = LeaderStamp { incarnation: self.incarnation, term };
        (self.quarantine_ms == 0).then_some(Command::Fence(FenceCommand::EndQuarantine { stamp }))
    }

    /// Adds the operator's confirmation that these nodes are off. Fails if a name is unknown, or is the survivor's.
    pub fn with_nodes_off(mut self, state: &ClusterState, names: &[NodeName]) -> Result<Self, CannotRecover> {
        for name in names {
            let (node, _) =
                state.node_by_name(name).ok_or_else(|| CannotRecover::UnknownNode(name.clone()))?;
            if node == self.survivor {
                return Err(CannotRecover::SurvivorOff(name.clone()));
            }
            if !self.off.iter().any(|off| off.node == node) {
                self.off.push(NodeOff { node, name: name.clone(), removed: false });
            }
        }
        // Only `apply` knows which nodes can be removed, so try the removal commands on a copy of the cluster state.
        let mut trial = state.clone();
        let mut request = 0_u128;
        // Clear the copy's deduplication table, or an earlier request with the same ID would return its old outcome.
        trial.requests = crate::model::RequestLog::default();
        let mut accepts = |command| {
            request += 1;
            let envelope =
                Envelope { request: RequestId(request.to_be_bytes()), at: UnixMillis(0), by: None, command };
            trial.apply(&envelope, state.applied).is_ok()
        };
        for command in self.commands() {
            accepts(command);
        }
        for off in &mut self.off {
            off.removed = accepts(remove(off.node));
        }
        if self.off.len() == self.cut_off.len() {
            self.quarantine_ms = 0;
        }
        Ok(self)
    }

    /// Marks the state as restored from a backup. The machine then has no closures, whatever the state records.
    #[must_use]
    pub fn with_backup(self, state: &ClusterState, source: BackupSource) -> Self {
        let own_volumes = state.volumes.iter().flat_map(|(vm, volumes)| {
            let on_survivor = volumes.iter().filter(|(_, volume)| volume.stored_on() == Some(self.survivor));
            on_survivor.map(|(name, _)| VolumeId { vm: vm.clone(), name: name.clone() })
        });
        Self {
            backup: Some(source),
            own_volumes: own_volumes.collect(),
            flakes: flakes(state, |_| true),
            ..self
        }
    }
}

fn remove(node: NodeId) -> Command {
    Command::Membership(MembershipCommand::RemoveNode { node })
}

#[cfg(test)]
mod operator_tests;

#[cfg(test)]
mod tests {
    use blixard_model::definition::{Definition, VolumeKind};
    use blixard_model::{CertificateSerial, Sha256Hash};

    use super::*;
    use crate::cluster::state::version::StateMachineVersion;
    use crate::fixture::{
        Cluster, begin_incarnation, facts, keep_spec, place, register, session, spec, volume,
    };
    use crate::model::rejection::Rejection;
    use crate::model::{PeerStatus, Role, Token};

    /// 2026-01-01, 00:01.
    const NOW: UnixMillis = UnixMillis(1_767_225_660_000);

    fn cluster() -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 4096), (2, 4096)]);
        let with = Definition { disks: vec![volume("data", 10, VolumeKind::Local)], ..spec(64) };
        cluster.deploy("web", "a", spec(64));
        cluster.deploy("db", "a", with);
        cluster.ok(place("web", 1, 1));
        cluster.ok(place("db", 2, 1));
        cluster
    }

    #[test]
    fn summary_lists_cut_off_nodes_and_waiting_volumes() {
        let cluster = cluster();
        let recovery = plan(&cluster.state, NodeId(1), NOW).unwrap();
        let summary = recovery.to_string();
        for words in [
            "revoked: n2.",
            "2 VMs will be rescheduled, at the earliest 130 s",
            "Volume default/db:data is on n2",
        ] {
            assert!(summary.contains(words), "no {words:?} in: {summary}");
        }
        assert_eq!(recovery.incarnation, Incarnation(3_156_481), "minutes since 2020");
        assert_eq!(plan(&cluster.state, NodeId(9), NOW), Err(CannotRecover::NoMember(NodeId(9))));
        assert_eq!(plan(&ClusterState::default(), NodeId(1), NOW), Err(CannotRecover::NoCluster));
    }

    #[test]
    fn recovery_of_an_old_state_stops_at_the_version_that_can_be_held() {
        let mut cluster = cluster();
        cluster.state.machine_version = StateMachineVersion::V11;
        let commands = plan(&cluster.state, NodeId(1), NOW).unwrap().commands();
        let newest = StateMachineVersion::V12;
        assert_eq!(commands[0], Command::AnnounceVersion { node: NodeId(1), newest });
    }

    #[test]
    fn keep_vms_are_listed_and_not_rescheduled() {
        let mut cluster = cluster();
        for name in ["kept", "either"] {
            cluster.deploy(name, "a", keep_spec(64));
            cluster.ok(place(name, 2, 1));
        }
        cluster.deploy("either", "b", spec(64));
        let recovery = plan(&cluster.state, NodeId(1), NOW).unwrap();
        let named: Vec<_> =
            recovery.kept.iter().map(|(vm, node)| (vm.name().to_string(), node.to_string())).collect();
        let on = |name: &str| (name.to_owned(), "n2".to_owned());
        assert_eq!(named, [on("either"), on("kept")]);
        assert_eq!(recovery.placed, 2);
        cluster.ok(recovery.command());
        for name in ["either", "kept"] {
            assert_eq!(cluster.vm(name).run.host(), Some(NodeId(2)), "{name} may still run there");
        }
    }

    #[test]
    fn incarnation_increases_even_if_clock_is_behind() {
        assert_eq!(next_incarnation(Incarnation(7), UnixMillis(0)), Incarnation(8));
    }

    #[test]
    fn recovery_ends_placements_and_cuts_off_other_nodes() {
        let mut cluster = cluster();
        for node in [1, 2] {
            cluster.ok(register(node, &[Role::Server, Role::Host]));
        }
        cluster.state.registry.highest_serial = CertificateSerial(2);
        for (id, serial) in [(1, 1), (2, 2)] {
            let node = cluster.state.nodes.get_mut(&NodeId(id)).unwrap();
            node.certificates.push_back(CertificateSerial(serial));
        }
        let roles = [Role::Host].into();
        let expires = UnixMillis(u64::MAX);
        let token = Token { roles, expires, used: None, name: None };
        cluster.state.registry.tokens.insert(Sha256Hash([7; 32]), token);
        let recovery = plan(&cluster.state, NodeId(1), NOW).unwrap();
        cluster.ok(recovery.command());
        assert!(cluster.state.registry.tokens.is_empty(), "join tokens are revoked");
        assert!(
            cluster.state.nodes.values().all(|node| node.session.is_none()),
            "every daemon must open a new session"
        );
        let peer_status = |node, serial| cluster.state.peer_status(NodeId(node), CertificateSerial(serial));
        assert_eq!(peer_status(1, 1), PeerStatus::Member);
        assert_eq!(peer_status(2, 2), PeerStatus::Replaced);
        assert!(!cluster.state.nodes[&NodeId(2)].roles.contains(&Role::Server));
        assert!(cluster.state.nodes[&NodeId(1)].roles.contains(&Role::Server));
        assert!(cluster.state.vms.values().all(|vm| vm.run.host().is_none()));
        let epoch = cluster.vm("web").last_epoch.next().0;
        cluster.ok(session(1, 2, facts(4096)));
        assert_eq!(cluster.apply(place("web", 1, epoch)), Err(Rejection::Quarantine));
        assert_eq!(cluster.state.fencing.quarantine_ms(), 129_925, "although the current timings give 7.5 s");
    }

    #[test]
    fn recovery_cuts_off_nodes_unknown_to_survivor() {
        let mut cluster = cluster();
        cluster.state.registry.highest_serial = CertificateSerial(2);
        // Node 3 has since joined with certificate 3, and node 2 has received certificate 4. This copy of the state
        // knows neither.
        let peer_status = |cluster: &Cluster, node, serial| {
            cluster.state.peer_status(NodeId(node), CertificateSerial(serial))
        };
        assert_eq!(peer_status(&cluster, 2, 4), PeerStatus::Newer);
        assert_eq!(peer_status(&cluster, 3, 3), PeerStatus::Newer);
        cluster.ok(plan(&cluster.state, NodeId(1), NOW).unwrap().command());
        assert_eq!(peer_status(&cluster, 2, 4), PeerStatus::Replaced);
        assert_eq!(peer_status(&cluster, 3, 3), PeerStatus::Removed);
        let registry = &cluster.state.registry;
        assert!(registry.highest_node.next() > NodeId(3), "its ID is never reused");
        assert_eq!(
            peer_status(&cluster, registry.highest_node.0 + 1, registry.highest_serial.0 + 1),
            PeerStatus::Newer
        );
    }

    #[test]
    fn recovery_by_non_member_is_rejected() {
        let mut cluster = cluster();

        let before = cluster.state.vms.clone();
        assert!(cluster.apply(begin_incarnation(9, Some(9))).is_err());
        assert_eq!(cluster.state.vms, before);
    }
}
