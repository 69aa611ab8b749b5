//! The gRPC services of a server. A handler decodes, asks or proposes, and maps; it decides nothing.

mod bounded;
mod cluster;
pub(crate) mod console;
mod deploy;
mod host;
mod join;
mod peer;
mod placement;
mod store;
mod vm;
mod volume;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::nix::{GarbageCollector, NixStore};
use blixard_core::state_machine::state::ClusterState;
use blixard_proto::v1::cluster_service_server::ClusterServiceServer;
use blixard_proto::v1::deploy_service_server::DeployServiceServer;
use blixard_proto::v1::host_service_server::HostServiceServer;
use blixard_proto::v1::join_service_server::JoinServiceServer;
use blixard_proto::v1::peer_service_server::PeerServiceServer;
use blixard_proto::v1::placement_service_server::PlacementServiceServer;
use blixard_proto::v1::store_service_server::StoreServiceServer;
use blixard_proto::v1::vm_service_server::VmServiceServer;
use blixard_proto::v1::volume_service_server::VolumeServiceServer;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::Server;
use crate::roots::BuildsInFlight;
use crate::service::console::ConsoleAccess;
use crate::status;

pub use bounded::Bounded;
pub use peer::{CallingNode, ShownCertificate};
pub(crate) use peer::{certify, no_key};
pub use store::{StoreOfHost, store_of_host};

/// A stream of answers.
type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The services of one server. `host` and `join` are not [`Bounded`]: their errors contain only validated names.
#[derive(Clone)]
pub struct Services {
    /// The cluster and its nodes.
    pub cluster: Bounded<ClusterServiceServer<cluster::ClusterApi>>,
    /// Deployments.
    pub deploy: Bounded<DeployServiceServer<deploy::DeployApi>>,
    /// Host agents.
    pub host: HostServiceServer<host::HostApi>,
    /// Machines that would join.
    pub join: JoinServiceServer<join::JoinApi>,
    /// Other nodes.
    pub peer: Bounded<PeerServiceServer<peer::PeerApi>>,
    /// Where vms are that run already.
    pub placement: Bounded<PlacementServiceServer<placement::PlacementApi>>,
    /// Vms.
    pub vm: Bounded<VmServiceServer<vm::VmApi>>,
    /// Volumes.
    pub volume: Bounded<VolumeServiceServer<volume::VolumeApi>>,
}

/// Makes the service of this node's store.
#[must_use]
pub fn store_service<T: NixStore + GarbageCollector>(server: &Server, store: Arc<T>) -> StoreService {
    let api = store::StoreApi { server: server.clone(), store: store::OwnStore::new(store) };
    Bounded(StoreServiceServer::new(api))
}

/// The service of a node's store.
pub type StoreService = Bounded<StoreServiceServer<store::StoreApi>>;

/// Makes the services of a server.
#[must_use]
pub fn services(server: &Server, builds: BuildsInFlight, consoles: Arc<dyn ConsoleAccess>) -> Services {
    let server = server.clone();
    Services {
        cluster: Bounded(ClusterServiceServer::new(cluster::ClusterApi { server: server.clone() })),
        deploy: Bounded(DeployServiceServer::new(deploy::DeployApi {
            server: server.clone(),
            builds,
            builders: deploy::BuildersElsewhere::default(),
        })),
        host: HostServiceServer::new(host::HostApi { server: server.clone() }),
        join: JoinServiceServer::new(join::JoinApi { server: server.clone() }),
        peer: Bounded(PeerServiceServer::new(peer::PeerApi { server: server.clone() })),
        placement: Bounded(PlacementServiceServer::new(placement::PlacementApi { server: server.clone() })),
        volume: Bounded(VolumeServiceServer::new(volume::VolumeApi { server: server.clone() })),
        vm: Bounded(VmServiceServer::new(vm::VmApi { server, consoles })),
    }
}

/// Longest time a call waits for something to happen: as long as anyone gives a drain. Who waits costs next to nothing, and
/// a call whose caller is gone ends.
const WAIT_MAX: Duration = Duration::from_hours(30 * 24);

/// How often it is made sure, for those who wait here, that this server still hears of what happens.
const HEARS_EVERY: Duration = Duration::from_secs(10);

impl Server {
    /// Waits until the state is as wanted, or the time is over. Whether it got there is for the caller to see, in a state
    /// that is not old.
    ///
    /// # Errors
    /// When this server is cut off, or stops: it does not know how things are then.
    async fn wait(&self, wait_ms: u64, arrived: impl Fn(&ClusterState) -> bool) -> Result<(), Status> {
        if wait_ms == 0 {
            // What was asked for was applied here a moment ago.
            return Ok(());
        }
        let mut changes = self.replica.changes();
        let there = async {
            loop {
                changes.mark_unchanged();
                if self.replica.read(&arrived) {
                    return Ok(());
                }
                if changes.changed().await.is_err() {
                    return Err(Status::unavailable("this server has stopped"));
                }
            }
        };
        let waited = tokio::select! {
            biased;
            ended = there => ended,
            () = tokio::time::sleep(Duration::from_millis(wait_ms).min(WAIT_MAX)) => self.linearize().await,
            cut_off = self.cut_off() => Err(cut_off),
        };
        waited.map_err(|status| out_of_sight(&status))
    }

    /// Ends once this server finds no majority: it hears of no change then, and who waits for one would wait for ever.
    pub(crate) async fn cut_off(&self) -> Status {
        loop {
            tokio::time::sleep(HEARS_EVERY).await;
            if let Err(status) = self.linearize().await {
                return status;
            }
        }
    }

    /// Makes a read of the local state that follows linearizable.
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        self.consensus.linearize().await.map(|_| ()).map_err(|error| status::linearize(&error))
    }
}

/// Who has waited must not think that nothing was done: what was asked for is in the log.
fn out_of_sight(status: &Status) -> Status {
    let text = format!("it is accepted, but how far it is cannot be seen here: {}", status.message());
    Status::with_metadata(status.code(), text, status.metadata().clone())
}

/// A stream of what `work` sends, which ends with its error if it fails. The work is driven by the
/// reader of the stream and dropped with it: nothing outlives the call.
fn answers<T, F>(capacity: usize, work: impl FnOnce(mpsc::Sender<T>) -> F) -> Answers<T>
where
    T: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(capacity);
    let (failed, failure) = oneshot::channel();
    let work = work(sender).map(|done| {
        if let Err(error) = done {
            // Who reads no more does not want it either.
            let _ = failed.send(Err(error));
        }
    });
    let sent = ReceiverStream::new(receiver).map(Ok);
    let driven = work.into_stream().filter_map(|()| std::future::ready(None));
    // All that was sent comes before the failure, also what was sent with it.
    let sent = stream::select(sent, driven);
    Box::pin(sent.chain(failure.into_stream().filter_map(|failure| std::future::ready(failure.ok()))))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use blixard_core::ports::consensus::LinearizeError;
    use blixard_core::state_machine::command::Command;
    use blixard_core::state_machine::state::Role;
    use blixard_proto::hint::hint_of;
    use tonic::Code;

    use super::*;
    use crate::leader::leases::tests::bench::{Bench, settle};

    #[tokio::test(start_paused = true)]
    async fn a_drain_is_waited_for_as_long_as_its_deadline_says() {
        let (is_empty, ended) = (AtomicBool::new(false), AtomicBool::new(false));
        let bench = Bench::elected(None);
        let wait = async {
            bench.server.wait(8 * 3_600_000, |_| is_empty.load(Ordering::Relaxed)).await.unwrap();
            ended.store(true, Ordering::Relaxed);
        };
        let drained = async {
            tokio::time::advance(Duration::from_hours(3)).await;
            settle().await;
            assert!(!ended.load(Ordering::Relaxed), "it was not waited for");
            is_empty.store(true, Ordering::Relaxed);
            let (node, name) = (blixard_types::NodeId(9), "n9".parse().unwrap());
            bench.log.append(Command::RegisterNode { node, name, roles: [Role::Host].into() });
        };
        tokio::join!(wait, drained);
    }

    /// How it ends to wait for so long for what does not come, if 20 s later the majority answers this.
    async fn waited(wait_ms: u64, majority: Result<(), LinearizeError>) -> Result<(), Status> {
        let bench = Bench::elected(None);
        let asked = async {
            bench.pass(20_000).await;
            bench.elsewhere.end_round(majority).await;
        };
        let (ended, ()) = tokio::join!(bench.server.wait(wait_ms, |_| false), asked);
        ended
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_at_a_server_that_is_cut_off_is_told_so_and_what_to_do() {
        for wait_ms in [1_000, 3_600_000] {
            let status = waited(wait_ms, Err(LinearizeError::NoQuorum)).await.unwrap_err();
            assert_eq!(status.code(), Code::Unavailable, "{wait_ms}");
            assert!(status.message().starts_with("it is accepted"), "{}", status.message());
            assert!(hint_of(&status).unwrap().contains("blixard cluster status"), "{wait_ms}");
        }
        waited(1_000, Ok(())).await.unwrap();
    }
}
