//! The programs of the ingress: the proxy on a host, and the ACME client on the leader.

use std::collections::BTreeMap;

use async_trait::async_trait;
use blixard_model::{Domain, Sha256Hash, VmId};

use super::journal::{JournalError, LogLines};
use crate::ingress::state::{Acme, CertificatePolicy, OrderFailure};
use crate::model::ProxyReport;
use crate::network::map::NetworkMap;
use crate::time::UnixMillis;

/// A certificate's ID, and its chain and private key in PEM.
pub type Bundle = (Sha256Hash, String);

/// The responses for one port of a VM or group since the proxy's last reload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Responses {
    pub workload: VmId,
    pub port: String,
    /// By status, from 1xx to 5xx.
    pub classes: [u64; 5],
}

/// A proxy that keeps serving while the daemon is down.
#[async_trait]
pub trait Proxy: Send + Sync + 'static {
    /// The names of the map's certificates that the host has not received yet.
    async fn lacks(&self, map: &NetworkMap) -> Vec<Domain>;

    /// Stores `received`, and makes the proxy match `map`. It runs only while some VM has an address.
    async fn apply(&self, map: &NetworkMap, received: BTreeMap<Domain, Bundle>) -> ProxyReport;

    /// `None` if the proxy does not respond.
    async fn responses(&self) -> Option<Vec<Responses>>;

    /// `None` if the host keeps none.
    fn access_log(&self) -> Option<&dyn AccessLog> {
        None
    }
}

/// The lines that the proxy has logged.
#[async_trait]
pub trait AccessLog: Send + Sync + 'static {
    /// The lines from `since` until now whose first word is `owner`, newest first, and the time at which they end.
    async fn read(&self, owner: &str, since: UnixMillis) -> Result<(LogLines, UnixMillis), JournalError>;
}

/// An order for one certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct CertificateOrder {
    pub name: Domain,
    pub acme: Acme,
    /// When the order begins.
    pub at: UnixMillis,
    /// The private key of the account, in PEM.
    pub account_key: String,
    /// The signing request, in PEM.
    pub request: String,
    /// For a DNS challenge, its settings and the value of its `environmentSecret`.
    pub dns: Option<(CertificatePolicy, Vec<u8>)>,
}

/// Obtains certificates from an authority.
#[async_trait]
pub trait AcmeClient: Send + Sync + 'static {
    /// Fails, with the fix, if the client is not installed.
    fn check(&self) -> Result<(), AcmeClientMissing>;

    /// Returns the chain in PEM. Dropping the future ends the order.
    async fn order(&self, order: CertificateOrder) -> Result<String, OrderFailure>;
}

#[derive(Debug, thiserror::Error)]
#[error("lego is not installed: install the package lego on every server")]
pub struct AcmeClientMissing;
