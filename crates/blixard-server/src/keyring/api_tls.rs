//! The key of the API listener.

use blixard_core::model::KeyPurpose;
use blixard_model::Sha256Hash;
use blixard_pki::ApiTls;
use tonic::Status;

use crate::Server;
use crate::status::internal;

impl Server {
    /// The TLS server of the API listener, which is the same on every server, and the fingerprint of the key that it
    /// is derived from. Creates the cluster key if necessary.
    pub async fn api_tls(&self) -> Result<(ApiTls, Sha256Hash), Status> {
        let key = self.key_for(KeyPurpose::Api).await?;
        Ok((ApiTls::new(key.derive("api-tls")).map_err(internal)?, key.fingerprint()))
    }

    /// Returns once a rotation has replaced this key of the API.
    pub async fn api_key_replaced(&self, fingerprint: Sha256Hash) {
        self.state.until(|state| state.secrets.key_for(KeyPurpose::Api) != Some(fingerprint)).await;
    }
}
