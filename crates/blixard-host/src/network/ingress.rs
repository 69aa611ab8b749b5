//! Keeps an ingress host's proxy in line with the network map, and fetches its certificates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blixard_api::v1::FetchCertificatesRequest;
use blixard_core::model::ProxyReport;
use blixard_core::network::map::NetworkMap;
use blixard_core::ports::ingress::{Bundle, Proxy};
use blixard_model::{Domain, Sha256Hash};
use tokio::time::timeout;
use tonic::Status;

use super::Shared;
use crate::ServerAccess;

/// A change of health waits for the certificates at most this long. Those that have not arrived follow with the next map.
const FETCH_TIMEOUT: Duration = Duration::from_millis(1500);
const NAMES_PER_CALL: usize = 100;

/// What the proxy serves.
#[derive(Clone)]
pub(super) struct Serving {
    pub(super) report: ProxyReport,
    pub(super) map: Arc<NetworkMap>,
}

impl Shared {
    /// Follows the maps for which the host has its rules.
    pub(super) async fn serve(&self, proxy: &dyn Proxy, servers: &dyn ServerAccess) {
        let mut applied = self.applied.subscribe();
        while applied.changed().await.is_ok() {
            let mut map = applied.borrow_and_update().map.clone();
            if self.is_revoked.load(Ordering::Relaxed) || !map.nodes.contains_key(&self.node) {
                // A removed node reaches no guest. Without its proxy, it also releases the floating address.
                map = Arc::default();
            }
            let mut received = BTreeMap::new();
            if map.proxy.key_holders.contains(&self.node) {
                let fetch = fetch(servers, proxy.lacks(&map).await, &mut received);
                if let Ok(Err(status)) = timeout(servers.timeout(FETCH_TIMEOUT), fetch).await {
                    tracing::debug!(reason = status.message(), "cannot fetch certificates; retrying");
                }
            }
            let report = proxy.apply(&map, received).await;
            let problem = report.problem.clone();
            let before = self.serving.send_replace(Some(Serving { report, map }));
            if problem.is_some() && before.and_then(|before| before.report.problem) != problem {
                tracing::warn!(problem, "the ingress is incomplete on this host; retrying");
            }
        }
    }
}

async fn fetch(
    servers: &dyn ServerAccess,
    names: Vec<Domain>,
    received: &mut BTreeMap<Domain, Bundle>,
) -> Result<(), Status> {
    for names in names.chunks(NAMES_PER_CALL) {
        let mut server = servers.secrets().await.map_err(|error| Status::unavailable(error.reason))?;
        let request = FetchCertificatesRequest { names: names.iter().map(ToString::to_string).collect() };
        let mut bundles = server.fetch_certificates(request).await?.into_inner().bundles;
        received.extend(names.iter().filter_map(|name| {
            let bundle = bundles.remove(name.as_str())?;
            Some((name.clone(), (Sha256Hash(bundle.id.as_ref().try_into().ok()?), bundle.pem)))
        }));
    }
    Ok(())
}
