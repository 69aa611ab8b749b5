//! Tests failed starts, with fakes for all ports.

use std::path::Path;
use std::sync::Arc;

use blixard_core::fencing::assignment::VolumeInstance;
use blixard_core::host::unit::HostLayout;
use blixard_core::model::version::SUPPORTED_VERSIONS;
use blixard_core::model::{Creation, HostPolicy, NodeFacts};
use blixard_core::ports::closure::{ClosureFetcher, FetchError, FetchProgress, HeldClosure};
use blixard_core::ports::health::{CheckFailure, HealthProbe};
use blixard_core::ports::{BoxFuture, Clock};
use blixard_core::time::{BootMillis, RawMillis};
use blixard_fakes::accounts::FakeAccounts;
use blixard_fakes::devices::FakeDevices;
use blixard_fakes::devices::contract::{DISK, FIXTURE};
use blixard_fakes::hypervisor::FakeHypervisor;
use blixard_fakes::journal::FakeJournal;
use blixard_fakes::lease_watchdog::FakeWatchdog;
use blixard_fakes::networks::FakeNetworks;
use blixard_fakes::nix::{FakeNix, fake_store_path};
use blixard_fakes::sleep_inhibitor::FakeSleepInhibitor;
use blixard_fakes::units::{FakeUnits, Operation, UnitCall};
use blixard_fakes::volumes::FakeVolumes;
use blixard_proto::Hello;
use blixard_proto::v1::host_service_client::HostServiceClient;
use blixard_types::spec::{Check, Spec, Volume, VolumeKind};
use blixard_types::{ClosureRef, DaemonId, NodeId, Sha256Hash};
use futures_util::FutureExt;
use tonic::transport::Channel;

use super::*;
use crate::guest::Guests;
use crate::{AccessError, Offload, ServerAccess};

/// A stub for the unused ports, with a fixed clock.
struct Stub;

impl ServerAccess for Stub {
    fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>> {
        Box::pin(std::future::ready(Err(AccessError { reason: "there is none".to_owned() })))
    }
}

impl ClosureFetcher for Stub {
    fn fetch(
        &self,
        _: VmId,
        _: ClosureRef,
        _: Vec<NodeId>,
        _: FetchProgress,
    ) -> BoxFuture<'_, Result<HeldClosure, FetchError>> {
        Box::pin(std::future::ready(Err(FetchError::NoPeers)))
    }
}

impl HealthProbe for Stub {
    fn check(&self, _: Check) -> BoxFuture<'_, Result<(), CheckFailure>> {
        Box::pin(std::future::ready(Ok(())))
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
    }
}

pub(crate) fn hello() -> Hello {
    Hello { node: NodeId(1), daemon: DaemonId([1; 16]), boot: "boot".to_owned(), facts: facts() }
}

/// A host with default fakes.
pub(crate) fn idle_host(dir: &Path) -> Host {
    host(dir, &FakeVolumes::default(), &FakeUnits::new())
}

/// A host whose store has the runner of [`order`].
fn host(dir: &Path, volumes: &FakeVolumes, units: &FakeUnits) -> Host {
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
        store: Arc::new(nix),
        closures: Arc::new(Stub),
        journal: Arc::new(FakeJournal::new()),
        probe: Arc::new(Stub),
        guests: Guests::default(),
        network: crate::network::ClusterNetwork::default(),
        clock: Arc::new(Stub),
        offload: Offload::Inline,
    }
}

/// A start at `epoch`, with a volume that placement `instance` reserved and no host has created yet.
fn order(epoch: u64, instance: u64) -> StartOrder {
    let nothing = Sha256Hash([0; 32]);
    let closure = ClosureRef {
        root: fake_store_path("runner"),
        nar_hash: nothing,
        closure_digest: nothing,
        path_count: 1,
        nar_size: 1,
    };
    let (name, image) = ("data".to_owned(), "data.img".to_owned());
    let data = Volume { name, image, size_mib: 1, kind: VolumeKind::Local, fs_type: None, label: None };
    let spec = Spec { volumes: vec![data], ..Spec::minimal(1, 128) };
    let reserved = VolumeInstance { epoch: Epoch(instance), made: Creation::Reserved };
    let volumes = [("data".parse().unwrap(), reserved)].into();
    let run = RunIntent {
        generation: GenerationNumber(1),
        closure,
        spec,
        sources: Vec::new(),
        volumes,
        network: blixard_core::fencing::assignment::Attachment::None,
    };
    StartOrder { epoch: Epoch(epoch), run, lease: None, wanted: watch::channel(Wanted::Yes).1 }
}

fn no_credential() -> UnitError {
    UnitError::NoCredential { name: "key".to_owned(), file: "/etc/blixard/credentials/key".to_owned() }
}

#[tokio::test]
async fn host_failure_leaves_no_new_volume() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    for epoch in 1..=3 {
        units.fail_next(Operation::Start, no_credential());
        let done = start(host.clone(), vm.clone(), order(epoch, epoch)).await;
        let Done::Ended { ended, .. } = done else { panic!("{done:?}") };
        assert_eq!(ended.exit, Exit::HostFailed, "{}", ended.reason);
        assert_eq!(volumes.files(&vm), [""; 0]);
    }
}

#[tokio::test]
async fn possibly_used_volume_survives_failed_start() {
    let job =
        |result: &str| UnitError::Job { action: "start", unit: "db".to_owned(), result: result.to_owned() };
    let unreachable_systemd = || UnitError::Unreachable { reason: "the connection is closed".to_owned() };
    // The volume is kept if an earlier placement reserved it or the VM may have run. After a host failure, the servers
    // would forget a volume that this placement reserved.
    for (error, instance, exit) in [
        (no_credential(), 1, Exit::HostFailed),
        (unreachable_systemd(), 1, Exit::HostFailed),
        (unreachable_systemd(), 2, Exit::Failed),
        (job("timeout"), 1, Exit::Failed),
        (job("timeout"), 2, Exit::Failed),
        (job("dependency"), 1, Exit::HostFailed),
        (job("dependency"), 2, Exit::Failed),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
        let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
        units.fail_next(Operation::Start, error);
        let done = start(host, vm.clone(), order(2, instance)).await;
        let Done::Ended { ended, .. } = done else { panic!("{done:?}") };
        assert_eq!(ended.exit, exit, "{} of {instance}", ended.reason);
        assert_eq!(volumes.files(&vm), ["data.img"]);
    }
}

#[tokio::test]
async fn volume_of_cancelled_start_is_not_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let cancelled = StartOrder { wanted: watch::channel(Wanted::NoMore).1, ..order(1, 1) };
    let done = start(host.clone(), vm.clone(), cancelled).await;
    assert!(matches!(done, Done::Stopped { .. }), "{done:?}");
    units.fail_next(Operation::Start, no_credential());
    let done = start(host, vm.clone(), order(1, 1)).await;
    let Done::Ended { ended, .. } = done else { panic!("{done:?}") };
    assert_eq!((ended.exit, volumes.files(&vm).len()), (Exit::Failed, 1), "{}", ended.reason);
}

#[tokio::test]
async fn failed_fetch_does_not_end_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let done = crate::fetch::fetch(host.clone(), vm.clone(), Epoch(1), order(1, 1).run).await;
    assert!(matches!(&done, Done::NotFetched { ended, .. } if ended.exit == Exit::HostFailed), "{done:?}");
    assert_eq!(units.calls(), []);
    assert!(!epoch_tombstone::is_over(host.files(), &vm, Epoch(1)).await.unwrap());
}

#[tokio::test]
async fn vm_gets_only_devices_that_host_allows() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (mut host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let with_disk = |epoch| {
        let mut order = order(epoch, epoch);
        order.run.spec.devices = vec![DISK.to_owned()];
        order
    };
    let done = start(host.clone(), vm.clone(), with_disk(1)).await;
    let Done::Ended { ended, .. } = done else { panic!("{done:?}") };
    assert!(ended.reason.starts_with("the host does not offer device 0000:01:00.0"), "{}", ended.reason);
    host.hello.facts.policy.devices = [DISK.to_owned()].into();
    let done = start(host, vm, with_disk(2)).await;
    assert!(matches!(done, Done::Started { .. }), "{done:?}");
    let Some(UnitCall::Start(unit)) = units.calls().pop() else { panic!("{:?}", units.calls()) };
    assert_eq!(unit.devices, ["/dev/kvm", "/dev/vfio/vfio", "/dev/vfio/7"]);
}

#[tokio::test]
async fn failed_root_removal_does_not_block_vm() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (mut host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let nix = FakeNix::new();
    nix.keep_roots();
    host.store = Arc::new(nix);
    let leftovers = Leftovers { generations: [GenerationNumber(1)].into(), state_dir: false };
    let done = clean(host, vm, leftovers).now_or_never();
    // These generations are not planned again until a sweep finds them.
    assert!(matches!(&done, Some(Done::Cleaned { generations, .. }) if generations.len() == 1), "{done:?}");
}
