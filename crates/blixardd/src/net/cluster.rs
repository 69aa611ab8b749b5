//! This node's TLS configuration and listening socket for other nodes.
//!
//! A node listens only once it has a certificate, which is after `cluster init` or after joining.

mod access;
mod gate;

use std::io;
use std::sync::Arc;

use blixard_model::NodeAddress;
use blixard_pki::{FileError, MutualTls, PeerGate, TlsSetupError};
use blixard_server::{Keyring, TrustError};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::transport::peer_listener::{self, Incoming};
pub(crate) use access::{ClosureAccess, ClusterAccess, MeshChannels};
pub(crate) use gate::{StateGate, admit, caller, calling_node, servers_only};

/// This node's TLS configuration. `None` until it has a certificate.
pub(crate) type Tls = watch::Sender<Option<MutualTls>>;

/// Why this node cannot communicate with other nodes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("cannot listen on {address} (`cluster.listen`)")]
    Listen { address: NodeAddress, source: io::Error },
    #[error(transparent)]
    Files(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] TlsSetupError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("the cluster's CA certificate is missing from this node's data directory")]
    NoRoot,
}

/// Listens for other nodes, once this node has a certificate and `ready` has completed. Returns their connections, and
/// the future that accepts them. Without an address, only keeps the TLS configuration current, and never returns.
pub(crate) async fn listen(
    keyring: &Keyring,
    gate: Arc<dyn PeerGate>,
    tls: &Tls,
    address: Option<NodeAddress>,
    ready: impl Future<Output = ()>,
) -> Result<(Incoming, impl Future<Output = ()>), ClusterError> {
    let tls = await_tls(keyring, Arc::clone(&gate), tls).await?;
    let Some(address) = address else { match follow_renewals(keyring, &tls).await {} };
    ready.await;
    let bound = TcpListener::bind((address.host(), address.port())).await;
    let listener = bound.map_err(|source| ClusterError::Listen { address: address.clone(), source })?;
    tracing::info!(%address, "listening for other nodes");
    let (incoming, accept) = peer_listener::incoming(listener, tls.clone(), gate);
    Ok((incoming, async move {
        tokio::select! {
            () = accept => {}
            never = follow_renewals(keyring, &tls) => match never {},
        }
    }))
}

/// Waits until this node has a certificate, and publishes the TLS configuration.
async fn await_tls(keyring: &Keyring, gate: Arc<dyn PeerGate>, tls: &Tls) -> Result<MutualTls, ClusterError> {
    let mut credentials = keyring.credentials();
    let first = loop {
        if let Some(credentials) = credentials.borrow_and_update().clone() {
            break credentials;
        }
        if credentials.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    let root = keyring.files().root()?.ok_or(ClusterError::NoRoot)?;
    let made = MutualTls::new(&root, &first, gate)?;
    keyring.manage_trust(made.clone())?;
    tls.send_replace(Some(made.clone()));
    Ok(made)
}

/// Passes each renewed certificate of this node to its TLS configuration.
async fn follow_renewals(keyring: &Keyring, tls: &MutualTls) -> ! {
    let mut credentials = keyring.credentials();
    while credentials.changed().await.is_ok() {
        if let Some(fresh) = credentials.borrow_and_update().as_ref() {
            tls.replace(fresh);
        }
    }
    std::future::pending().await
}
