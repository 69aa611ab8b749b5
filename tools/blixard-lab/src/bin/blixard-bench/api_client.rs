//! A TLS client of the API listener.

use anyhow::Context as _;
use blixard_pki::{AccessToken, api_client};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};

/// The value of the `authorization` header, or `None` to send no token.
pub(crate) type Bearer = Option<MetadataValue<Ascii>>;

pub(crate) fn bearer(token: &AccessToken) -> anyhow::Result<Bearer> {
    Ok(Some(format!("Bearer {token}").parse()?))
}

pub(crate) fn request<T>(bearer: &Bearer, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(value) = bearer {
        request.metadata_mut().insert("authorization", value.clone());
    }
    request
}

/// Connects to the token's first address, and checks the server's key against the token's pin.
pub(crate) async fn connect(token: &AccessToken) -> anyhow::Result<Channel> {
    let address = token.addresses.first().context("the token has no address")?.to_string();
    let (pin, target) = (token.pin, address.clone());
    let connector = tower::service_fn(move |_| {
        let target = target.clone();
        async move {
            let stream = TcpStream::connect(target).await?;
            stream.set_nodelay(true)?;
            let stream = api_client(pin, stream).await?;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(TokioIo::new(stream))
        }
    });
    let channel = Endpoint::from_static("http://blixard").connect_with_connector(connector).await;
    channel.with_context(|| format!("cannot connect to {address}"))
}
