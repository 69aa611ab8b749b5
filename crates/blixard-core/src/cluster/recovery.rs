//! Plans the recovery of a cluster from a single surviving server.
//!
//! Chooses the number of the new incarnation and describes the consequences to the operator. Out of scope: how the
//! server becomes the only voter.

use std::fmt;

use blixard_types::{Incarnation, NodeId, NodeName, VmId, VolumeId};

use crate::ports::UnixMillis;
use crate::state_machine::command::{Command, FenceCommand};
use crate::state_machine::state::{ClusterState, InPartition, Vm};

/// 2020-01-01, in minutes since 1970.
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
    /// The nodes that the recovery permanently excludes from the cluster.
    pub cut_off: Vec<NodeName>,
    /// Number of placed VMs that will be rescheduled.
    pub placed: usize,
    /// No VM is placed for this long after the recovery.
    pub quarantine_ms: u64,
    /// Volumes on the nodes that the recovery excludes from the cluster. Their VMs wait for them.
    pub volumes: Vec<(VolumeId, NodeName)>,
    /// VMs that are configured to keep running in a network partition, on the nodes that the recovery excludes.
    pub kept: Vec<(VmId, NodeName)>,
}

/// Why a server cannot recover the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CannotRecover {
    #[error("this node is not in a cluster")]
    NoCluster,
    #[error("this node ({0}) is not a member of the cluster according to its own state")]
    NoMember(NodeId),
}

/// Plans a recovery in which `survivor` continues without the other nodes.
///
/// # Errors
/// Fails if `survivor` is not a member of a cluster.
pub fn plan(state: &ClusterState, survivor: NodeId, now: UnixMillis) -> Result<Recovery, CannotRecover> {
    if state.identity.is_none() {
        return Err(CannotRecover::NoCluster);
    }
    if !state.nodes.contains_key(&survivor) {
        return Err(CannotRecover::NoMember(survivor));
    }
    let gone = |id: NodeId| state.nodes.get(&id).filter(|_| id != survivor).map(|node| node.name.clone());
    let volumes = state.volumes.iter().flat_map(|(vm, volumes)| {
        let of = move |name| VolumeId { vm: vm.clone(), name };
        volumes.iter().filter_map(move |(name, volume)| Some((of(name.clone()), gone(volume.node)?)))
    });
    let kept = state.vms.iter().filter(|(_, vm)| vm.in_partition != InPartition::Stops);
    let moves = |vm: &&Vm| vm.run.host().is_some() && vm.in_partition == InPartition::Stops;
    Ok(Recovery {
        survivor,
        incarnation: next_incarnation(state.incarnation(), now),
        newest_ms: state.events.iter().last().map(|event| now.since(event.at)),
        cut_off: state.nodes.keys().filter_map(|&id| gone(id)).collect(),
        placed: state.vms.values().filter(moves).count(),
        quarantine_ms: state.fencing.recovery_quarantine_ms(),
        volumes: volumes.collect(),
        kept: kept.filter_map(|(id, vm)| Some((id.clone(), gone(vm.run.host()?)?))).collect(),
    })
}

/// Returns an incarnation higher than `last`. It is derived from the time, because another recovery may have started
/// from the same state: two recoveries that start in different minutes get different incarnations.
fn next_incarnation(last: Incarnation, now: UnixMillis) -> Incarnation {
    let minutes = (now.0 / 60_000).saturating_sub(EPOCH_MINUTES);
    Incarnation(minutes.max(last.0.saturating_add(1)))
}

impl Recovery {
    /// The replicated command that completes the recovery by starting a new cluster incarnation.
    #[must_use]
    pub fn command(&self) -> Command {
        let (incarnation, survivor) = (self.incarnation, Some(self.survivor));
        Command::Fence(FenceCommand::BeginIncarnation { incarnation, survivor })
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let newest =
            self.newest_ms.map_or_else(|| "of unknown age".to_owned(), |ms| format!("{} s old", ms / 1000));
        writeln!(
            out,
            "The newest event on this server is {newest}. Changes that were committed without this server \
             are lost."
        )?;
        if !self.cut_off.is_empty() {
            let names: Vec<&str> = self.cut_off.iter().map(NodeName::as_str).collect();
            writeln!(
                out,
                "These nodes will be cut off permanently, and their certificates revoked: {}. Make sure \
                 that none of them is still running: this server does not see what they commit, so a VM \
                 could run twice. To reuse one, delete its data directory and join it with a new token.",
                names.join(", ")
            )?;
        }
        writeln!(
            out,
            "{} will be rescheduled, at the earliest {} s after this server becomes the leader.",
            blixard_types::text::count(self.placed, "VM"),
            self.quarantine_ms.div_ceil(1000)
        )?;
        for (volume, node) in &self.volumes {
            writeln!(
                out,
                "Volume {volume} is on {node}. Its VM waits until you run `blixard volume forget \
                 {volume}`."
            )?;
        }
        for (vm, node) in &self.kept {
            writeln!(
                out,
                "{vm} keeps running in a partition. To move it, run `blixard node lost {node} --confirm`."
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Cluster, facts, place, register, session, spec, volume};
    use blixard_types::spec::{OnPartition, Spec, VolumeKind};

    /// 2026-01-01, 00:01.
    const NOW: UnixMillis = UnixMillis(1_767_225_660_000);

    fn cluster() -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 4096), (2, 4096)]);
        let with = Spec { volumes: vec![volume("data", 10, VolumeKind::Local)], ..spec(64) };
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
        let told = recovery.to_string();
        for words in [
            "revoked: n2.",
            "2 VMs will be rescheduled, at the earliest 37 s",
            "Volume default/db:data is on n2",
        ] {
            assert!(told.contains(words), "no {words:?} in: {told}");
        }
        assert_eq!(recovery.incarnation, Incarnation(3_156_481), "minutes since 2020");
        assert_eq!(plan(&cluster.state, NodeId(9), NOW), Err(CannotRecover::NoMember(NodeId(9))));
        assert_eq!(plan(&ClusterState::default(), NodeId(1), NOW), Err(CannotRecover::NoCluster));
    }

    #[test]
    fn keep_vms_are_listed_and_not_rescheduled() {
        let mut cluster = cluster();
        let mut kept = spec(64);
        kept.placement.on_partition = OnPartition::Keep;
        for (name, generations) in [("kept", vec![kept.clone()]), ("either", vec![kept, spec(64)])] {
            for (number, spec) in generations.into_iter().enumerate() {
                cluster.deploy(name, ["a", "b"][number], spec);
                if number == 0 {
                    cluster.ok(place(name, 2, 1));
                }
            }
        }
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
        use crate::state_machine::apply::Rejection;
        use crate::state_machine::state::{PeerStatus, Role, Token};
        use blixard_types::{CertificateSerial, Sha256Hash};
        let mut cluster = cluster();
        for node in [1, 2] {
            cluster.ok(register(node, &[Role::Server, Role::Host]));
        }
        cluster.state.registry.highest_serial = CertificateSerial(2);
        for (id, serial) in [(1, 1), (2, 2)] {
            let node = cluster.state.nodes.get_mut(&NodeId(id)).unwrap();
            node.certificates.push_back(CertificateSerial(serial));
        }
        let (roles, expires) = ([Role::Host].into(), UnixMillis(u64::MAX));
        let token = Token { roles, expires, used: None };
        cluster.state.registry.tokens.insert(Sha256Hash([7; 32]), token);
        let recovery = plan(&cluster.state, NodeId(1), NOW).unwrap();
        cluster.ok(recovery.command());
        assert!(cluster.state.registry.tokens.is_empty(), "join tokens are revoked");
        assert!(
            cluster.state.nodes.values().all(|node| node.session.is_none()),
            "every daemon must open a new session"
        );
        let raft_status = |node, serial| cluster.state.peer_status(NodeId(node), CertificateSerial(serial));
        assert_eq!(raft_status(1, 1), PeerStatus::Member);
        assert_eq!(raft_status(2, 2), PeerStatus::Replaced);
        assert!(!cluster.state.nodes[&NodeId(2)].roles.contains(&Role::Server));
        assert!(cluster.state.nodes[&NodeId(1)].roles.contains(&Role::Server));
        assert!(cluster.state.vms.values().all(|vm| vm.run.host().is_none()));
        let epoch = cluster.vm("web").last_epoch.next().0;
        cluster.ok(session(1, 2, facts(4096)));
        assert_eq!(cluster.apply(place("web", 1, epoch)), Err(Rejection::Quarantine));
        assert_eq!(cluster.state.fencing.quarantine_ms(), 37_000, "although the current timings give 7.5 s");
    }

    #[test]
    fn recovery_cuts_off_nodes_unknown_to_survivor() {
        use crate::state_machine::state::PeerStatus;
        use blixard_types::CertificateSerial;
        let mut cluster = cluster();
        cluster.state.registry.highest_serial = CertificateSerial(2);
        // Node 3 has since joined with certificate 3, and node 2 has received certificate 4. This copy of the state
        // knows neither.
        let raft_status = |cluster: &Cluster, node, serial| {
            cluster.state.peer_status(NodeId(node), CertificateSerial(serial))
        };
        assert_eq!(
            [(2, 4), (3, 3)].map(|(node, of)| raft_status(&cluster, node, of)),
            [PeerStatus::Newer; 2]
        );
        cluster.ok(plan(&cluster.state, NodeId(1), NOW).unwrap().command());
        assert_eq!(raft_status(&cluster, 2, 4), PeerStatus::Replaced);
        assert_eq!(raft_status(&cluster, 3, 3), PeerStatus::Removed);
        let registry = &cluster.state.registry;
        assert!(registry.highest_node.next() > NodeId(3), "its ID is never reused");
        assert_eq!(
            raft_status(&cluster, registry.highest_node.0 + 1, registry.highest_serial.0 + 1),
            PeerStatus::Newer
        );
    }

    #[test]
    fn recovery_by_non_member_is_rejected() {
        let mut cluster = cluster();
        let incarnation = Incarnation(9);
        let survivor = Some(NodeId(9));
        let command = Command::Fence(FenceCommand::BeginIncarnation { incarnation, survivor });
        let before = cluster.state.vms.clone();
        assert!(cluster.apply(command).is_err());
        assert_eq!(cluster.state.vms, before);
    }
}
