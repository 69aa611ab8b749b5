//! A host with fakes for all ports.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_convert::Hello;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::fencing::assignment::{Assignment, AssignmentSet, RunIntent, VolumeInstance};
use blixard_core::fencing::grant::{Grant, GrantContent, HostTimings};
use blixard_core::host::unit::HostLayout;
use blixard_core::model::{Creation, HostPolicy, NodeFacts};
use blixard_core::ports::Clock;
use blixard_core::ports::closure::{ClosureFetcher, FetchError, FetchProgress, HeldClosure};
use blixard_core::ports::health::{CheckFailure, CheckPass, HealthProbe};
use blixard_core::ports::units::{ObservedUnit, UnitState};
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_fakes::accounts::FakeAccounts;
use blixard_fakes::devices::FakeDevices;
use blixard_fakes::devices::contract::FIXTURE;
use blixard_fakes::hypervisor::FakeHypervisor;
use blixard_fakes::journal::FakeJournal;
use blixard_fakes::lease_watchdog::FakeWatchdog;
use blixard_fakes::networks::FakeNetworks;
use blixard_fakes::nix::{FakeNix, fake_store_path};
use blixard_fakes::sleep_inhibitor::FakeSleepInhibitor;
use blixard_fakes::units::FakeUnits;
use blixard_fakes::volumes::FakeVolumes;
use blixard_model::definition::{Check, Definition, Volume};
use blixard_model::{
    ClosureRef, DaemonId, Epoch, GenerationNumber, Incarnation, NodeId, Revision, Sha256Hash, VmId,
};
use tokio::task::JoinSet;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint, Server};

use crate::execute::start::StartOrder;
use crate::guest::Guests;
use crate::{AccessError, Host, Offload, ServerAccess};

/// A stub for the unused ports, with a fixed clock.
struct Stub;

#[async_trait]
impl ServerAccess for Stub {
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        Err(AccessError { reason: "there is none".to_owned() })
    }
}

#[async_trait]
impl ClosureFetcher for Stub {
    async fn fetch(
        &self,
        _: VmId,
        _: ClosureRef,
        _: Vec<NodeId>,
        _: FetchProgress,
    ) -> Result<HeldClosure, FetchError> {
        Err(FetchError::NoPeers)
    }
}

#[async_trait]
impl HealthProbe for Stub {
    async fn check(&self, _: Check) -> Result<CheckPass, CheckFailure> {
        Ok(CheckPass::Answered)
    }
}

impl Clock for Stub {
    fn wall(&self) -> UnixMillis {
        UnixMillis(1)
    }

    fn boot(&self) -> BootMillis {
        BootMillis(1)
    }

    fn raw(&self) -> RawMillis {
        RawMillis(1)
    }
}

fn facts() -> NodeFacts {
    NodeFacts {
        cpus: 1,
        memory_mib: 1024,
        system: "x86_64-linux".to_owned(),
        kvm: true,
        kernel: String::new(),
        version: String::new(),
        disk_mib: None,
        hypervisors: [].into(),
        nix_version: String::new(),
        policy: HostPolicy::default(),
        shared: [].into(),
        machine_version: SUPPORTED_VERSIONS.newest,
        restart_lease_ms: 0,
        cpu: "cpu".to_owned(),
        has_ceph: false,
    }
}

pub(crate) fn hello() -> Hello {
    Hello { node: NodeId(1), daemon: DaemonId([1; 16]), boot: "boot".to_owned(), facts: facts() }
}

pub(crate) fn active_unit(vm: &str) -> ObservedUnit {
    ObservedUnit {
        vm: vm.parse().unwrap(),
        epoch: Some(Epoch(1)),
        generation: Some(GenerationNumber(1)),
        state: UnitState::Active,
        last_exit: None,
        restarts: 0,
        main_pid: Some(1),
        environment: BTreeMap::new(),
    }
}

/// The reply to the first heartbeat, with a lease that has no deadline.
pub(crate) fn first_grant(assignments: BTreeMap<VmId, Assignment>) -> Grant {
    Grant {
        n: 1,
        term: 1,
        incarnation: Incarnation(1),
        revision: Revision(1),
        lease_ms: None,
        pace: HostTimings::default(),
        content: GrantContent::Whole(AssignmentSet { assignments, ..AssignmentSet::default() }),
    }
}

/// Serves gRPC on the loopback interface until the returned set is dropped.
pub(crate) async fn serve(routes: Routes) -> (JoinSet<()>, Channel) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let serving = Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener));
    let mut tasks = JoinSet::new();
    tasks.spawn(async { serving.await.unwrap() });
    (tasks, endpoint.connect_lazy())
}

/// A host with default fakes.
pub(crate) fn idle_host(dir: &Path) -> Host {
    host(dir, &FakeVolumes::default(), &FakeUnits::new())
}

/// A host whose store has the path `runner`.
pub(crate) fn host(dir: &Path, volumes: &FakeVolumes, units: &FakeUnits) -> Host {
    let nix = FakeNix::new();
    nix.add_path(&fake_store_path("runner"), &[], &[]);
    let below = |name: &str| dir.join(name).display().to_string();
    Host {
        hello: hello(),
        name: "n1".to_owned(),
        layout: HostLayout {
            secrets_dir: "/nonexistent/secrets".to_owned(),
            state_dir: below("state"),
            epochs_dir: below("epochs"),
            ..HostLayout::default()
        },
        servers: Arc::new(Stub),
        units: Arc::new(units.clone()),
        watchdog: Arc::new(FakeWatchdog::new(Arc::new(Stub))),
        hypervisor: Arc::new(FakeHypervisor::default()),
        sleep_inhibitor: Arc::new(FakeSleepInhibitor::default()),
        accounts: Arc::new(FakeAccounts::default()),
        named_accounts: Vec::new(),
        networks: Arc::new(FakeNetworks::default()),
        devices: Arc::new(FakeDevices::new(&FIXTURE)),
        volumes: Arc::new(volumes.clone()),
        gauge: None,
        rbd: None,
        store: Arc::new(nix),
        new_roots: crate::RootQueue::default(),
        stopped: tokio::sync::watch::Sender::default(),
        closures: Arc::new(Stub),
        journal: Arc::new(FakeJournal::new()),
        probe: Arc::new(Stub),
        guests: Guests::default(),
        operations: crate::Operations::default(),
        network: crate::network::ClusterNetwork::default(),
        clock: Arc::new(Stub),
        offload: Offload::Inline,
    }
}

/// A start at `epoch`, with a volume that placement `instance` reserved and no host has created yet.
pub(crate) fn order(epoch: u64, instance: u64) -> StartOrder {
    let nothing = Sha256Hash([0; 32]);
    let closure = ClosureRef {
        root: fake_store_path("runner"),
        nar_hash: nothing,
        closure_digest: nothing,
        path_count: 1,
        nar_size: 1,
    };
    let data = Volume::new("data", "data.img", 1);
    let spec = Definition { disks: vec![data], ..Definition::minimal(1, 128) };
    let reserved = VolumeInstance { epoch: Epoch(instance), made: Creation::Reserved, rbd: None };
    let volumes = [("data".parse().unwrap(), reserved)].into();
    let run = RunIntent {
        continues: None,
        expectations: None,
        generation: GenerationNumber(1),
        closure,
        spec,
        orders: blixard_model::StartOrders::default(),
        sources: Vec::new(),
        volumes,
        network: blixard_core::fencing::assignment::Attachment::None,
    };
    StartOrder { epoch: Epoch(epoch), run, lease: None, cancel: CancellationToken::new(), is_reserved: false }
}
