//! A fake proxy, and a fake ACME client.

use std::collections::BTreeMap;

use async_trait::async_trait;
use blixard_core::ingress::state::OrderFailure;
use blixard_core::model::{PROXY_PORTS, ProxyReport};
use blixard_core::network::map::NetworkMap;
use blixard_core::ports::ingress::{
    AcmeClient, AcmeClientMissing, Bundle, CertificateOrder, Proxy, Responses,
};
use blixard_model::Domain;
use parking_lot::Mutex;

/// A proxy that listens on both ports, and never has a certificate.
#[derive(Debug, Default)]
pub struct FakeProxy;

#[async_trait]
impl Proxy for FakeProxy {
    async fn lacks(&self, map: &NetworkMap) -> Vec<Domain> {
        map.certificates().into_keys().collect()
    }

    async fn apply(&self, _: &NetworkMap, _: BTreeMap<Domain, Bundle>) -> ProxyReport {
        ProxyReport { ports: PROXY_PORTS.into(), problem: None }
    }

    async fn responses(&self) -> Option<Vec<Responses>> {
        None
    }
}

/// A client whose orders never end.
#[derive(Debug, Default)]
pub struct HungAcmeClient(Mutex<Vec<Domain>>);

impl HungAcmeClient {
    /// The names of the orders so far.
    pub fn ordered(&self) -> Vec<Domain> {
        self.0.lock().clone()
    }
}

#[async_trait]
impl AcmeClient for HungAcmeClient {
    fn check(&self) -> Result<(), AcmeClientMissing> {
        Ok(())
    }

    async fn order(&self, order: CertificateOrder) -> Result<String, OrderFailure> {
        self.0.lock().push(order.name);
        std::future::pending().await
    }
}
