//! This node's TLS credentials and, on a server, the cluster's certificate authority (CA).
//!
//! Creates the CA once, renews the node certificate, and notifies the listener of changes. File I/O is blocking,
//! because the files are a few kilobytes and rarely written.

mod cluster_key;
pub(crate) mod issue;
mod reencrypt;
pub(crate) mod reissue;
mod rotation;
mod secrets;

use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::AuthorityRequest;
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_core::model::PeerStatus;
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_core::ports::Clock;
use blixard_core::time::UnixMillis;
use blixard_model::{CertificateSerial, NodeAddress, NodeId, Sha256Hash};
use blixard_pki::{
    Authority, Credentials, FileError, KeyFiles, MutualTls, PeerIdentity, Root, SigningRequest,
};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;

use self::issue::{certify, no_key};
use crate::Server;
use crate::status::{self, internal};

pub(crate) use reencrypt::Encrypted;
pub use reencrypt::follow_cluster_key;
pub(crate) use rotation::begin_rotation;
pub use rotation::{RotationServers, TrustError, follow_rotation};

/// How often a node checks whether its certificate needs renewal. The clock may have been corrected since it was
/// issued, and joining nodes reject a certificate that is not currently valid.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// Delay before the next renewal if a new certificate already needs renewing. This node's clock or the issuer's is
/// wrong, so an early retry would not help.
const CLOCK_SKEW_RETRY_DELAY: Duration = Duration::from_hours(1);
/// Delay after a failed certificate renewal. It is short because a node that was off for a long time may have no valid
/// certificate.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Keys and certificates of this node.
#[derive(Debug)]
pub struct Keyring {
    files: KeyFiles,
    authority: RwLock<Option<Arc<Authority>>>,
    credentials: watch::Sender<Option<Arc<Credentials>>>,
    /// This node's TLS configuration. Its trusted certificate authorities are updated when their files change.
    tls: Mutex<Option<MutualTls>>,
    /// Held while a key or certificate is obtained and stored, so that a slow renewal cannot undo a CA rotation.
    changing: tokio::sync::Mutex<()>,
    cluster_key: cluster_key::ClusterKeyCache,
}

impl Keyring {
    /// Loads the existing keys and certificates.
    /// Fails if a file is corrupt.
    pub fn open(files: KeyFiles) -> Result<Self, FileError> {
        let authority = RwLock::new(files.authority()?.map(Arc::new));
        let credentials = watch::Sender::new(files.credentials()?.map(Arc::new));
        Ok(Self {
            files,
            authority,
            credentials,
            tls: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            cluster_key: cluster_key::ClusterKeyCache::default(),
        })
    }

    /// The cluster's certificate authority, if this server has its private key.
    pub fn authority(&self) -> Option<Arc<Authority>> {
        self.authority.read().clone()
    }

    /// Subscribes to changes of this node's TLS key and certificate.
    pub fn credentials(&self) -> watch::Receiver<Option<Arc<Credentials>>> {
        self.credentials.subscribe()
    }

    /// Stores a CA that was just created or fetched from another server.
    pub fn save_authority(&self, authority: Authority) -> Result<Arc<Authority>, FileError> {
        self.files.save_authority(&authority)?;
        let authority = Arc::new(authority);
        *self.authority.write() = Some(Arc::clone(&authority));
        Ok(authority)
    }

    /// Reloads this node's TLS key and certificate after [`KeyFiles`] has written them.
    pub fn reload(&self) -> Result<(), FileError> {
        self.credentials.send_replace(self.files.credentials()?.map(Arc::new));
        Ok(())
    }

    pub fn files(&self) -> &KeyFiles {
        &self.files
    }

    /// The identity in this node's current certificate.
    pub(crate) fn identity(&self) -> Option<PeerIdentity> {
        self.credentials.borrow().as_ref().map(|credentials| credentials.identity())
    }

    /// The serial number of this node's current certificate.
    fn serial(&self) -> Option<CertificateSerial> {
        self.identity().map(|identity| identity.serial)
    }

    /// Whether this node's certificate needs renewal, because it is in the last third of its lifetime, or is not yet
    /// valid. In the second case a clock was wrong when it was issued, and only peers that know its serial number
    /// accept it.
    fn is_stale(&self, now: UnixMillis) -> bool {
        self.credentials.borrow().as_ref().is_some_and(|credentials| {
            let identity = credentials.identity();
            identity.not_before > now
                || identity.not_after.since(now) <= identity.not_after.since(identity.not_before) / 3
        })
    }
}

/// Creates the cluster's CA and this node's certificate if they are missing, and records this node's address. Returns
/// the CA's fingerprint.
pub(crate) async fn found(server: &Server, address: &NodeAddress) -> Result<Sha256Hash, Status> {
    server.linearize().await?;
    let known = server.state.read(|state| state.registry.authority);
    let authority = match (server.keyring.authority(), known) {
        (Some(authority), _) => authority,
        (None, Some(_)) => return Err(no_key()),
        (None, None) => {
            let identity = server.state.read(|state| state.identity);
            let cluster =
                identity.ok_or_else(|| Status::unavailable("the cluster has no identity yet"))?.cluster;
            let authority = Authority::create(cluster, server.clock.wall()).map_err(internal)?;
            server.keyring.save_authority(authority).map_err(internal)?
        }
    };
    let fingerprint = authority.root().fingerprint();
    let proposer = server.proposer();
    proposer.submit(Command::Membership(MembershipCommand::AdoptAuthority { fingerprint })).await?;
    let set_address = MembershipCommand::SetAddress { node: server.node, address: address.clone() };
    proposer.submit(Command::Membership(set_address)).await?;
    if server.keyring.credentials.borrow().is_none() {
        renew_by(&server.keyring, |request| issue_own(server, request)).await?;
    }
    Ok(fingerprint)
}

/// Issues a certificate for this server.
async fn issue_own(server: &Server, request: SigningRequest) -> Result<Vec<u8>, Status> {
    certify(server, server.node, server.keyring.serial(), &request).await
}

/// Obtains this node's next TLS certificate, in DER encoding, from `certify` and stores it.
async fn renew_by<F>(keyring: &Keyring, certify: impl FnOnce(SigningRequest) -> F) -> Result<(), Status>
where
    F: Future<Output = Result<Vec<u8>, Status>>,
{
    let _changing = keyring.changing.lock().await;
    let files = keyring.files();
    let key = files.next_key().map_err(internal)?;
    let request = key.signing_request().map_err(internal)?;
    let certificate = certify(request).await?;
    files.save_credentials(&key, &certificate).map_err(internal)?;
    files.remove_next_key().map_err(internal)?;
    keyring.reload().map_err(internal)
}

/// Renews this server's certificate before it expires, and follows CA rotations. Runs until dropped.
pub async fn run_certificate_renewal(server: Server) {
    let server = &server;
    let is_revoked = |serial| is_revoked(server, serial);
    let certify = |request| issue_own(server, request);
    let renewals = renewal_loop(&server.keyring, server.clock.as_ref(), is_revoked, certify);
    tokio::join!(renewals, rotation::follow_as_server(server));
}

/// Like `run_certificate_renewal`, for a node that requests its certificates from a server through `certify`.
pub async fn run_certificate_renewal_with<F>(
    keyring: &Keyring,
    clock: &dyn Clock,
    certify: impl Fn(SigningRequest) -> F + Send,
) where
    F: Future<Output = Result<Vec<u8>, Status>> + Send,
{
    renewal_loop(keyring, clock, |_| false, certify).await;
}

/// Whether this server's certificate is revoked according to the local cluster state. That happens when recovery
/// restores a backup that predates the certificate. A state that is only lagging does not revoke it.
fn is_revoked(server: &Server, serial: CertificateSerial) -> bool {
    server.state.read(|state| state.peer_status(server.node, serial)) == PeerStatus::Replaced
}

/// Renews this node's certificate before it expires, and immediately if it is revoked.
async fn renewal_loop<F>(
    keyring: &Keyring,
    clock: &dyn Clock,
    is_revoked: impl Fn(CertificateSerial) -> bool + Send,
    certify: impl Fn(SigningRequest) -> F + Send,
) where
    F: Future<Output = Result<Vec<u8>, Status>> + Send,
{
    loop {
        let mut pause = RENEWAL_CHECK_INTERVAL;
        if keyring.is_stale(clock.wall()) || keyring.serial().is_some_and(&is_revoked) {
            match renew_by(keyring, &certify).await {
                Ok(()) if keyring.is_stale(clock.wall()) => {
                    tracing::warn!(
                        "the renewed certificate is already stale; check the clocks of this node and the \
                         issuing server"
                    );
                    pause = CLOCK_SKEW_RETRY_DELAY;
                }
                Ok(()) => tracing::info!("renewed the node certificate"),
                Err(status) => {
                    tracing::warn!(reason = status.message(), "cannot renew the node certificate");
                    pause = RENEWAL_RETRY_DELAY;
                }
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Delay before requesting the CA key from the servers again.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The first attempts follow each other quickly, because they fail only until the log arrives.
const FIRST_FETCH_DELAY: Duration = Duration::from_millis(20);
const AUTHORITY_WAIT: Duration = Duration::from_secs(3);

/// Waits briefly for [`fetch_authority`].
pub async fn await_authority(server: Server) {
    let start = tokio::time::Instant::now();
    while server.keyring.authority().is_none() && start.elapsed() < AUTHORITY_WAIT {
        tokio::time::sleep(FIRST_FETCH_DELAY).await;
    }
}

/// Fetches the CA key from another server if it is missing. Returns once this server has it.
pub async fn fetch_authority(server: Server) {
    let mut delay = FIRST_FETCH_DELAY;
    while server.keyring.authority().is_none() {
        // There is no CA before `cluster init`.
        let has_authority = server.state.read(|state| state.registry.authority.is_some());
        let others = if has_authority { server.other_servers() } else { Vec::new() };
        for other in others {
            match fetch_from(&server, other).await {
                Ok(()) => {
                    tracing::info!(from = %other, "fetched the CA key");
                    return;
                }
                Err(status) => {
                    let reason = status::first_line(&status);
                    tracing::info!(from = %other, reason, "cannot fetch the CA key");
                }
            }
        }
        tokio::time::sleep(delay).await;
        delay = FETCH_RETRY_DELAY.min(delay * 2);
    }
}

async fn fetch_from(server: &Server, other: NodeId) -> Result<(), Status> {
    let _changing = server.keyring.changing.lock().await;
    let root = server.keyring.files().root().map_err(internal)?;
    let root = root.ok_or_else(|| Status::internal("the CA certificate is missing"))?;
    let authority = request_key(server.peers.channel(other).await?, root).await?;
    server.keyring.save_authority(authority).map_err(internal)?;
    Ok(())
}

/// Requests a certificate authority's private key from another server. The server returns the key of the authority that
/// issued this node's certificate on `channel`.
async fn request_key(channel: Channel, root: Root) -> Result<Authority, Status> {
    let mut client = PeerServiceClient::new(channel);
    let call = client.authority(AuthorityRequest {});
    let timed_out = |_| Status::deadline_exceeded("the request timed out");
    let response = tokio::time::timeout(FETCH_TIMEOUT, call).await.map_err(timed_out)??.into_inner();
    Authority::load(root, &response.key).map_err(internal)
}

/// Timeout of a request for the CA key.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use blixard_core::model::command::FenceCommand;
    use blixard_core::time::{BootMillis, RawMillis};
    use blixard_model::{ClusterId, Incarnation};
    use blixard_pki::Subject;
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HERE};

    const DAY_MS: u64 = 24 * 3600 * 1000;

    /// A keyring with a CA, and a node certificate issued on `day`.
    fn certified(dir: &tempfile::TempDir, day: u64) -> Keyring {
        let cluster = ClusterId([7; 16]);
        let issued = UnixMillis(day * DAY_MS);
        let files = KeyFiles::below(dir.path());
        files.save_authority(&Authority::create(cluster, issued).unwrap()).unwrap();
        let keyring = Keyring::open(files).unwrap();
        let files = keyring.files();
        let key = files.next_key().unwrap();
        let certificate = issue(&keyring, &key.signing_request().unwrap(), issued);
        files.save_credentials(&key, &certificate).unwrap();
        files.remove_next_key().unwrap();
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
    fn certificate_is_stale_when_premature_or_near_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = certified(&dir, 1000);
        for (day, stale) in [(999, true), (1000, false), (1200, false), (1250, true), (3000, true)] {
            assert_eq!(keyring.is_stale(UnixMillis(day * DAY_MS)), stale, "day {day}");
        }
    }

    /// A clock that starts on day 1000 and is corrected to day 3000 after ten seconds.
    struct CorrectedClock(Instant);

    impl Clock for CorrectedClock {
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
    async fn certificate_is_renewed_soon_after_clock_correction() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = certified(&dir, 3000);
        let clock = CorrectedClock(Instant::now());
        let certify =
            |request: SigningRequest| std::future::ready(Ok(issue(&keyring, &request, clock.wall())));
        let renewals = run_certificate_renewal_with(&keyring, &clock, certify);
        timeout(Duration::from_secs(90), renewals).await.unwrap_err();
        assert!(!keyring.is_stale(UnixMillis(3000 * DAY_MS)));
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_backs_off_when_clocks_disagree() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = certified(&dir, 3000);
        let clock = CorrectedClock(Instant::now());
        let asked = AtomicUsize::new(0);
        let certify = |request: SigningRequest| {
            asked.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok(issue(&keyring, &request, UnixMillis(3000 * DAY_MS))))
        };
        let renewals = run_certificate_renewal_with(&keyring, &clock, certify);
        timeout(Duration::from_mins(50), renewals).await.unwrap_err();
        assert_eq!(asked.into_inner(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn revoked_certificate_is_replaced_once() {
        let dir = tempfile::tempdir().unwrap();
        let keyring = certified(&dir, 3000);
        let clock = CorrectedClock(Instant::now());
        tokio::time::advance(Duration::from_secs(10)).await;
        let asked = AtomicUsize::new(0);
        let certify = |request: SigningRequest| {
            asked.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok(issue_as(CertificateSerial(2), &keyring, &request, clock.wall())))
        };
        let is_revoked = |serial: CertificateSerial| serial == CertificateSerial(1);
        let renewals = renewal_loop(&keyring, &clock, is_revoked, certify);
        timeout(Duration::from_mins(50), renewals).await.unwrap_err();
        assert_eq!((asked.into_inner(), keyring.serial()), (1, Some(CertificateSerial(2))));
    }

    #[tokio::test(start_paused = true)]
    async fn recovery_revokes_certificates_newer_than_backup() {
        let bench = Bench::elected(None);
        let authority = MembershipCommand::AdoptAuthority { fingerprint: Sha256Hash([7; 32]) };
        let certify = MembershipCommand::CertifyNode { node: HERE, shown: None };
        for command in [authority, certify] {
            bench.log.append(Command::Membership(command));
        }
        let revoked = || [1, 2].map(|serial| is_revoked(&bench.server, CertificateSerial(serial)));
        assert_eq!(revoked(), [false, false], "a lagging state may still learn of the second certificate");
        let alone = FenceCommand::BeginIncarnation { incarnation: Incarnation(9), survivor: Some(HERE) };
        bench.log.append(Command::Fence(alone));
        assert_eq!(revoked(), [false, true]);
    }
}
