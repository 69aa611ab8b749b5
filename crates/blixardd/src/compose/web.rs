//! A server's dashboard (`web.listen`).

use std::net::SocketAddr;
use std::time::Duration;

use blixard_server::Guarded;
use blixard_web::{Api, Dashboard, Login, PublicUrl};
use tokio::net::TcpListener;

const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Serves the dashboard. `services` must authenticate each call by its token.
pub(super) async fn serve(address: SocketAddr, url: Option<PublicUrl>, services: Guarded) {
    // An occupied port must not stop the node, whose VMs would lose their lease.
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) => tracing::warn!(%address, %error, "cannot listen on `web.listen`; retrying"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let url = url.unwrap_or_else(|| address.into());
    tracing::info!(%address, %url, "serving the dashboard");
    Dashboard::new(Api::new(services), Login::Token, url).serve(listener).await;
}
