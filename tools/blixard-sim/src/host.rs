//! The host agent of a simulated node, composed as `blixardd` does it, on the fakes of its machine.

use std::sync::Arc;

use async_trait::async_trait;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::operation_peer_service_client::OperationPeerServiceClient;
use blixard_api::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_convert::Hello;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::model::{HostPolicy, NodeFacts};
use blixard_core::ports::consensus::SharedConsensus;
use blixard_core::ports::health::{CheckFailure, CheckPass, HealthProbe};
use blixard_fakes::devices::FakeDevices;
use blixard_fakes::journal::FakeJournal;
use blixard_fakes::sleep_inhibitor::FakeSleepInhibitor;
use blixard_host::guest::Guests;
use blixard_host::{AccessError, Host, MoveLinks, Offload, Operations, ServerAccess};
use blixard_model::DaemonId;
use blixard_model::definition::{self, CheckTarget};
use blixard_server::{Server, succession};
use tonic::transport::Channel;

use crate::machine::{Closures, Mover, SimMachine, Systemd, Watchdog};
use crate::rng::SeededRng;
use crate::server::Channels;
use crate::shared::Shared;
use crate::workload::address_of;

/// Host capacity: large enough for all VMs, so that one surviving host can run them all.
const CPUS: u32 = 8;
const MEMORY_MIB: u64 = 16 << 10;

pub(crate) fn compose(shared: &Shared, server: &Server, machine: &SimMachine) -> Host {
    let node = server.node;
    let (net, sim_machines) = (shared.net.clone(), Arc::clone(&shared.sim_machines));
    let channels = Channels::new(net.clone(), node);
    let mover = Arc::new(Mover { machine: machine.clone(), machines: Arc::clone(&sim_machines) });
    let dialled = Channels::new(net.clone(), node);
    let links = MoveLinks::new(Arc::new(move |to| dialled.to(to)), |_| None, mover.clone(), mover.clone());
    Host {
        hello: Hello {
            node,
            daemon: DaemonId(server.entropy.id()),
            boot: machine.boot_id(),
            facts: facts(shared),
        },
        name: format!("n{node}"),
        layout: machine.layout(),
        servers: Arc::new(Leader { log: Arc::clone(&server.log), channels }),
        units: Arc::new(Systemd(machine.clone())),
        watchdog: Arc::new(Watchdog(machine.clone())),
        hypervisor: mover.clone(),
        sleep_inhibitor: Arc::new(FakeSleepInhibitor::default()),
        accounts: Arc::new(machine.accounts()),
        named_accounts: Vec::new(),
        networks: Arc::new(machine.networks()),
        devices: Arc::new(FakeDevices::default()),
        volumes: Arc::new(machine.volumes()),
        gauge: None,
        rbd: None,
        store: Arc::new(machine.nix()),
        new_roots: blixard_host::RootQueue::default(),
        stopped: tokio::sync::watch::Sender::default(),
        closures: Arc::new(Closures { net, node, sim_machines }),
        journal: Arc::new(FakeJournal::new()),
        probe: Arc::new(Probe { machine: machine.clone(), rng: shared.rng.fork() }),
        guests: Guests::default(),
        operations: Operations::new(mover.clone()).with_moves(blixard_host::Mover { moves: mover, links }),
        network: blixard_host::network::ClusterNetwork::default(),
        clock: machine.clock(),
        offload: Offload::Inline,
    }
}

fn facts(shared: &Shared) -> NodeFacts {
    NodeFacts {
        cpus: CPUS,
        memory_mib: MEMORY_MIB,
        system: "x86_64-linux".to_owned(),
        kvm: true,
        kernel: "simulated".to_owned(),
        version: "simulated".to_owned(),
        disk_mib: None,
        hypervisors: [].into(),
        nix_version: String::new(),
        policy: HostPolicy::default(),
        shared: [].into(),
        machine_version: SUPPORTED_VERSIONS.newest,
        cpu: "cpu".to_owned(),
        has_ceph: false,
        restart_lease_ms: if shared.profile.has_planned_outages() {
            crate::outages::RESTART_LEASE_MS
        } else {
            0
        },
    }
}

/// Connects to the current leader, which may be this node.
struct Leader {
    log: SharedConsensus,
    channels: Channels,
}

#[async_trait]
impl ServerAccess for Leader {
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        let leader = self.log.raft_status().leader;
        let channel = leader.map(|leader| HostServiceClient::new(self.channels.to(leader)));
        let unknown = || AccessError { reason: "no leader is known".to_owned() };
        channel.ok_or_else(unknown)
    }

    async fn secrets(&self) -> Result<SecretPeerServiceClient<Channel>, AccessError> {
        let channel = self.channels.to(self.log.raft_status().node);
        Ok(SecretPeerServiceClient::new(channel))
    }

    async fn operations(&self) -> Result<OperationPeerServiceClient<Channel>, tonic::Status> {
        let channel = self.channels.to(self.log.raft_status().node);
        Ok(OperationPeerServiceClient::new(channel))
    }

    async fn moved(&self) {
        succession(&*self.log).await;
    }
}

/// Health probe for a machine's guests. A running guest responds most of the time.
struct Probe {
    machine: SimMachine,
    rng: SeededRng,
}

#[async_trait]
impl HealthProbe for Probe {
    async fn check(&self, check: definition::Check) -> Result<CheckPass, CheckFailure> {
        tokio::time::sleep(self.rng.millis(1, 200)).await;
        let (CheckTarget::Tcp { address } | CheckTarget::Http { address, .. }) = &check.target else {
            return Err(CheckFailure { check: "command".to_owned(), reason: "no agent".to_owned() });
        };
        let runs = self.machine.running().iter().any(|run| address_of(&run.vm) == *address);
        let reason = if runs && !self.rng.chance(100) {
            return Ok(CheckPass::Answered);
        } else {
            "no answer".to_owned()
        };
        Err(CheckFailure { check: format!("tcp {address}"), reason })
    }
}
