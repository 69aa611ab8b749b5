//! What this node proves itself with, and the authority, if this is a server.
//!
//! Owns: making the authority of a cluster once, keeping the node's certificate fresh, and telling the
//! listener when either has changed. The files are a few kilobytes and written a few times in a node's
//! life, so that writing them in place holds up nobody.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use blixard_core::ports::{Clock, UnixMillis};
use blixard_core::state_machine::command::{Command, MembershipCommand};
use blixard_core::state_machine::state::{PeerStatus, Role};
use blixard_pki::{Authority, Credentials, FileError, KeyFiles, SigningRequest};
use blixard_proto::v1::AuthorityRequest;
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use blixard_types::{CertificateSerial, NodeAddress, NodeId, Sha256Hash};
use tokio::sync::watch;
use tonic::Status;

use crate::service::certify;
use crate::{Server, status};

/// How often a node looks whether its certificate is to be renewed. The clock may have been put right since it was issued, and
/// machines that would join take none that is out of date.
const LOOK_EVERY: Duration = Duration::from_mins(1);
/// The same when it was out of date as soon as it was issued: the clock here, or that of who issues it, is wrong, and to ask
/// again does not help.
const CLOCKS_DIFFER: Duration = Duration::from_hours(1);
/// How soon it is asked for again when it was not given: a node that was switched off for long may have none that is valid.
const ASK_AGAIN: Duration = Duration::from_secs(30);

/// Keys and certificates of this node.
#[derive(Debug)]
pub struct Keyring {
    files: KeyFiles,
    authority: RwLock<Option<Arc<Authority>>>,
    credentials: watch::Sender<Option<Arc<Credentials>>>,
}

impl Keyring {
    /// Reads what is there.
    ///
    /// # Errors
    /// When a file is damaged.
    pub fn open(files: KeyFiles) -> Result<Self, FileError> {
        let authority = RwLock::new(files.authority()?.map(Arc::new));
        let credentials = watch::Sender::new(files.credentials()?.map(Arc::new));
        Ok(Self { files, authority, credentials })
    }

    /// The authority, if this server has its key.
    #[must_use]
    pub fn authority(&self) -> Option<Arc<Authority>> {
        self.authority.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What the node proves itself with, now and at each change.
    #[must_use]
    pub fn credentials(&self) -> watch::Receiver<Option<Arc<Credentials>>> {
        self.credentials.subscribe()
    }

    /// Keeps the authority that another server has handed over, or that was just made.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn keep_authority(&self, authority: Authority) -> Result<Arc<Authority>, FileError> {
        self.files.keep_authority(&authority)?;
        let authority = Arc::new(authority);
        *self.authority.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&authority));
        Ok(authority)
    }

    /// Takes credentials that were just written by [`KeyFiles`].
    ///
    /// # Errors
    /// When they cannot be read.
    pub fn reload(&self) -> Result<(), FileError> {
        self.credentials.send_replace(self.files.credentials()?.map(Arc::new));
        Ok(())
    }

    /// The files.
    #[must_use]
    pub fn files(&self) -> &KeyFiles {
        &self.files
    }

    /// The certificate that this node shows.
    fn shown(&self) -> Option<CertificateSerial> {
        self.credentials.borrow().as_ref().map(|credentials| credentials.identity().serial)
    }

    /// Whether a third of the certificate's life or less is left, or its life has not begun: then a clock was wrong when
    /// it was issued, and only those who know its number take it.
    fn is_stale(&self, now: UnixMillis) -> bool {
        self.credentials.borrow().as_ref().is_some_and(|credentials| {
            let identity = credentials.identity();
            identity.not_before > now
                || identity.not_after.since(now) <= identity.not_after.since(identity.not_before) / 3
        })
    }
}

/// Makes the cluster's authority and this node's certificate, whatever of it is missing, and says where
/// this node is reached. Gives the authority's fingerprint.
pub(crate) async fn found(server: &Server, address: &NodeAddress) -> Result<Sha256Hash, Status> {
    server.linearize().await?;
    let known = server.replica.read(|state| state.registry.authority);
    let authority = match (server.keyring.authority(), known) {
        (Some(authority), _) => authority,
        (None, Some(_)) => return Err(crate::service::no_key()),
        (None, None) => {
            let identity = server.replica.read(|state| state.identity);
            let cluster =
                identity.ok_or_else(|| Status::unavailable("the cluster has no identity yet"))?.cluster;
            let authority =
                Authority::create(cluster, server.clock.wall()).map_err(|error| internal(&error))?;
            server.keyring.keep_authority(authority).map_err(|error| internal(&error))?
        }
    };
    let fingerprint = authority.root().fingerprint();
    propose(server, MembershipCommand::AdoptAuthority { fingerprint }).await?;
    propose(server, MembershipCommand::SetAddress { node: server.node, address: address.clone() }).await?;
    if server.keyring.credentials.borrow().is_none() {
        renew(server).await?;
    }
    Ok(fingerprint)
}

async fn propose(server: &Server, command: MembershipCommand) -> Result<(), Status> {
    let proposer = server.proposer();
    let proposed = proposer.propose(proposer.fresh_request(), Command::Membership(command)).await;
    proposed.map(drop).map_err(|failure| status::propose(&failure))
}

fn internal(error: &(dyn std::error::Error + 'static)) -> Status {
    Status::internal(blixard_types::chain(error))
}

/// Issues this server's next certificate.
async fn renew(server: &Server) -> Result<(), Status> {
    renew_by(&server.keyring, |request| issue_own(server, request)).await
}

/// Issues a certificate for this server.
async fn issue_own(server: &Server, request: SigningRequest) -> Result<Vec<u8>, Status> {
    certify(server, server.node, server.keyring.shown(), &request).await
}

/// Has the next certificate of this node issued (DER), and keeps it.
async fn renew_by<F>(keyring: &Keyring, certify: impl FnOnce(SigningRequest) -> F) -> Result<(), Status>
where
    F: Future<Output = Result<Vec<u8>, Status>>,
{
    let files = keyring.files();
    let key = files.next_key().map_err(|error| internal(&error))?;
    let request = key.signing_request().map_err(|error| internal(&error))?;
    let certificate = certify(request).await?;
    files.keep_credentials(&key, &certificate).map_err(|error| internal(&error))?;
    files.forget_next_key().map_err(|error| internal(&error))?;
    keyring.reload().map_err(|error| internal(&error))
}

/// Renews this server's certificate in time, for as long as it is polled.
pub async fn keep_fresh(server: Server) {
    let server = &server;
    let is_void = |serial| is_void(server, serial);
    let certify = |request| issue_own(server, request);
    look_after(&server.keyring, server.clock.as_ref(), is_void, certify).await;
}

/// The same for any node: who asks another for its certificate says how.
pub async fn keep_fresh_by<F>(
    keyring: &Keyring,
    clock: &dyn Clock,
    certify: impl Fn(SigningRequest) -> F + Send,
) where
    F: Future<Output = Result<Vec<u8>, Status>> + Send,
{
    look_after(keyring, clock, |_| false, certify).await;
}

/// Whether a certificate of this server counts for nobody any more, by the state that is here: the state was put back from a copy, and a
/// recovery has cut off what had come after it. A state that is behind has not heard of a certificate yet, which is not that.
fn is_void(server: &Server, serial: CertificateSerial) -> bool {
    server.replica.read(|state| state.peer_status(server.node, serial)) == PeerStatus::Replaced
}

/// Renews the certificate in time, and one that is void at once.
async fn look_after<F>(
    keyring: &Keyring,
    clock: &dyn Clock,
    is_void: impl Fn(CertificateSerial) -> bool + Send,
    certify: impl Fn(SigningRequest) -> F + Send,
) where
    F: Future<Output = Result<Vec<u8>, Status>> + Send,
{
    loop {
        let mut pause = LOOK_EVERY;
        if keyring.is_stale(clock.wall()) || keyring.shown().is_some_and(&is_void) {
            match renew_by(keyring, &certify).await {
                Ok(()) if keyring.is_stale(clock.wall()) => {
                    tracing::warn!("this node's clock is wrong, or that of who renews its certificate");
                    pause = CLOCKS_DIFFER;
                }
                Ok(()) => tracing::info!("the certificate of this node is renewed"),
                Err(status) => {
                    tracing::warn!(reason = status.message(), "the certificate of this node is not renewed");
                    pause = ASK_AGAIN;
                }
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Pause before the servers are asked again for the authority's key.
const NEXT_ROUND: Duration = Duration::from_secs(1);

/// Fetches the authority's key from another server, if this one lacks it; ends when it is here.
pub async fn fetch_authority(server: Server) {
    while server.keyring.authority().is_none() {
        let others: Vec<NodeId> = server.replica.read(|state| {
            // Before `cluster init` there is none.
            if state.registry.authority.is_none() {
                return Vec::new();
            }
            let servers = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server));
            servers.map(|(&id, _)| id).filter(|&id| id != server.node).collect()
        });
        for other in others {
            match fetch_from(&server, other).await {
                Ok(()) => {
                    tracing::info!(from = %other, "the authority's key is here");
                    return;
                }
                Err(status) => {
                    let reason = status::first_line(&status);
                    tracing::info!(from = %other, reason, "the authority's key is not given");
                }
            }
        }
        tokio::time::sleep(NEXT_ROUND).await;
    }
}

async fn fetch_from(server: &Server, other: NodeId) -> Result<(), Status> {
    let root = server.keyring.files().root().map_err(|error| internal(&error))?;
    let root = root.ok_or_else(|| Status::internal("the authority's certificate is missing"))?;
    let channel = server.peers.channel(other).await?;
    let mut client = PeerServiceClient::new(channel);
    let asked = client.authority(AuthorityRequest {});
    let late = |_| Status::deadline_exceeded("no answer in time");
    let answer = tokio::time::timeout(FETCH_LIMIT, asked).await.map_err(late)??.into_inner();
    let authority = Authority::load(root, &answer.key).map_err(|error| internal(&error))?;
    server.keyring.keep_authority(authority).map_err(|error| internal(&error))?;
    Ok(())
}

/// How long a server may take to hand the key over.
const FETCH_LIMIT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use blixard_core::ports::{BootMillis, RawMillis};
    use blixard_core::state_machine::command::FenceCommand;
    use blixard_pki::Subject;
    use blixard_types::{ClusterId, Incarnation};
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::leader::leases::tests::bench::{Bench, HERE};

    const DAY_MS: u64 = 24 * 3600 * 1000;

    /// A node whose certificate was issued on this day, as the authority that it has beside it.
    fn certified(dir: &tempfile::TempDir, day: u64) -> Keyring {
        let (cluster, issued) = (ClusterId([7; 16]), UnixMillis(day * DAY_MS));
        let files = KeyFiles::below(dir.path());
        files.keep_authority(&Authority::create(cluster, issued).unwrap()).unwrap();
        let keyring = Keyring::open(files).unwrap();
        let files = keyring.files();
        let key = files.next_key().unwrap();
        let certificate = issue(&keyring, &key.signing_request().unwrap(), issued);
        files.keep_credentials(&key, &certificate).unwrap();
        files.forget_next_key().unwrap();
        keyring.reload().unwrap();
        keyring
    }

    fn issue(keyring: &Keyring, request: &SigningRequest, now: UnixMillis) -> Vec<u8> {
        issue_as(CertificateSerial(1), keyring, request, now)
    }

    fn issue_as(
        serial: CertificateSerial,
        keyring: &Keyring,
        request: &SigningRequest,
        now: UnixMillis,
    ) -> Vec<u8> {
        let subject = Subject { node: NodeId(1), cluster: ClusterId([7; 16]), serial, server: true };
        keyring.authority().unwrap().issue(request, subject, now).unwrap()
    }

    #[test]
    fn a_certificate_is_renewed_in_its_last_third_and_before_its_time() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = certified(&dir, 1000);
        for (day, stale) in [(999, true), (1000, false), (1200, false), (1250, true), (3000, true)] {
            assert_eq!(keyring.is_stale(UnixMillis(day * DAY_MS)), stale, "day {day}");
        }
    }

    /// Begins on day 1000, and is put right after ten seconds: it is day 3000.
    struct PutRight(Instant);

    impl Clock for PutRight {
        fn wall(&self) -> UnixMillis {
            let day = if self.0.elapsed() < Duration::from_secs(10) { 1000 } else { 3000 };
            UnixMillis(day * DAY_MS)
        }

        fn boot(&self) -> BootMillis {
            BootMillis::default()
        }

        fn raw(&self) -> RawMillis {
            RawMillis::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_wrong_clock_has_issued_is_replaced_soon_after_it_was_put_right() {
        let dir = tempfile::tempdir().unwrap();
        let (keyring, clock) = (certified(&dir, 3000), PutRight(Instant::now()));
        let certify =
            |request: SigningRequest| std::future::ready(Ok(issue(&keyring, &request, clock.wall())));
        timeout(Duration::from_secs(90), keep_fresh_by(&keyring, &clock, certify)).await.unwrap_err();
        assert!(!keyring.is_stale(UnixMillis(3000 * DAY_MS)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_whose_clock_is_another_than_the_issuers_does_not_ask_all_the_time() {
        let dir = tempfile::tempdir().unwrap();
        let (keyring, clock) = (certified(&dir, 3000), PutRight(Instant::now()));
        let asked = AtomicUsize::new(0);
        let certify = |request: SigningRequest| {
            asked.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok(issue(&keyring, &request, UnixMillis(3000 * DAY_MS))))
        };
        timeout(Duration::from_mins(50), keep_fresh_by(&keyring, &clock, certify)).await.unwrap_err();
        assert_eq!(asked.into_inner(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_certificate_that_counts_for_nobody_is_replaced_once() {
        let dir = tempfile::tempdir().unwrap();
        let (keyring, clock) = (certified(&dir, 3000), PutRight(Instant::now()));
        tokio::time::advance(Duration::from_secs(10)).await;
        let asked = AtomicUsize::new(0);
        let certify = |request: SigningRequest| {
            asked.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok(issue_as(CertificateSerial(2), &keyring, &request, clock.wall())))
        };
        let is_void = |serial: CertificateSerial| serial == CertificateSerial(1);
        timeout(Duration::from_mins(50), look_after(&keyring, &clock, is_void, certify)).await.unwrap_err();
        assert_eq!((asked.into_inner(), keyring.shown()), (1, Some(CertificateSerial(2))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_certificate_that_is_newer_than_a_copy_is_void_once_the_copy_goes_on_alone() {
        let bench = Bench::elected(None);
        let authority = MembershipCommand::AdoptAuthority { fingerprint: Sha256Hash([7; 32]) };
        let certify = MembershipCommand::CertifyNode { node: HERE, shown: None };
        for command in [authority, certify] {
            bench.log.append(Command::Membership(command));
        }
        let void = || [1, 2].map(|serial| is_void(&bench.server, CertificateSerial(serial)));
        assert_eq!(void(), [false, false], "a state that is behind may hear of the second yet");
        let alone = FenceCommand::BeginIncarnation { incarnation: Incarnation(9), survivor: Some(HERE) };
        bench.log.append(Command::Fence(alone));
        assert_eq!(void(), [false, true]);
    }
}
