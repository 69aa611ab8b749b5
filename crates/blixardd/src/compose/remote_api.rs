//! A server's listeners for users with a token: the API over TLS (`api.listen`), and the dashboard (`web.listen`).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use blixard_model::{NodeAddress, Sha256Hash};
use blixard_pki::ApiTls;
use blixard_server::{ApiClient, Guarded, Server};
use blixard_web::{Api, Dashboard, Login, PublicUrl};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::RunError;
use crate::transport::api_listener::incoming;
use crate::transport::http2::api_server;

/// The file in the data directory from which generic clients get the listener's certificate.
pub(super) const CERTIFICATE_FILE: &str = "api.crt";

const KEY_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The attempt after which the wait for the cluster key is logged. Earlier ones are normal while a cluster starts.
const KEY_ATTEMPT_LOGGED: u32 = 4;

pub(super) async fn listen(address: &NodeAddress) -> Result<TcpListener, RunError> {
    let bound = TcpListener::bind((address.host(), address.port())).await;
    let listener = bound.map_err(|source| RunError::ApiListen { address: address.clone(), source })?;
    tracing::info!(%address, "listening for API clients");
    Ok(listener)
}

pub(super) async fn serve(
    server: Server,
    services: Guarded,
    listener: TcpListener,
    certificate: PathBuf,
) -> Result<(), RunError> {
    let (current, tls) = watch::channel(None);
    let connections = incoming(listener, tls, ApiClient::new, ApiClient::is_authenticated);
    tokio::select! {
        served = api_server().serve_with_incoming(services, connections) => Ok(served?),
        never = follow_key(&server, &current, &certificate) => match never {},
    }
}

/// Keeps the listener's TLS server and the certificate file up to date. A replaced key is withdrawn at once, even if
/// this server must still fetch the new one.
async fn follow_key(server: &Server, current: &watch::Sender<Option<ApiTls>>, file: &Path) -> ! {
    loop {
        let (tls, fingerprint) = await_certificate(server).await;
        if let Err(error) = std::fs::write(file, tls.certificate_pem()) {
            tracing::warn!(%error, file = %file.display(), "cannot write the API's certificate");
        }
        current.send_replace(Some(tls));
        server.api_key_replaced(fingerprint).await;
        current.send_replace(None);
        tracing::info!("the API's key was rotated");
    }
}

/// Creating or fetching the certificate's key needs a quorum, once.
async fn await_certificate(server: &Server) -> (ApiTls, Sha256Hash) {
    let mut attempts = 0_u32;
    loop {
        attempts = attempts.saturating_add(1);
        match server.api_tls().await {
            Ok(tls) => return tls,
            Err(status) if attempts == KEY_ATTEMPT_LOGGED => {
                tracing::warn!(
                    reason = status.message(),
                    "`api.listen` accepts no clients until this server has the cluster key"
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(KEY_RETRY_DELAY).await;
    }
}

const DASHBOARD_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Serves the dashboard. `services` must authenticate each call by its token.
pub(super) async fn serve_dashboard(address: SocketAddr, url: Option<PublicUrl>, services: Guarded) {
    // An occupied port must not stop the node, whose VMs would lose their lease.
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) => tracing::warn!(%address, %error, "cannot listen on `web.listen`; retrying"),
        }
        tokio::time::sleep(DASHBOARD_RETRY_DELAY).await;
    };
    let url = url.unwrap_or_else(|| address.into());
    tracing::info!(%address, %url, "serving the dashboard");
    Dashboard::new(Api::new(services), Login::Token, url).serve(listener).await;
}
