//! A fake proxy, and a fake ACME client.

use std::collections::BTreeMap;

use blixard_core::ingress::state::OrderFailure;
use blixard_core::model::{PROXY_PORTS, ProxyReport};
use blixard_core::network::map::NetworkMap;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::ingress::{
    AcmeClient, AcmeClientMissing, Bundle, CertificateOrder, Proxy, Responses,
};
use blixard_model::Domain;
use parking_lot::Mutex;

/// A proxy that listens on both ports, and never has a certificate.
#[derive(Debug, Default)]
pub struct FakeProxy;

impl Proxy for FakeProxy {
    fn lacks<'a>(&'a self, map: &'a NetworkMap) -> BoxFuture<'a, Vec<Domain>> {
        Box::pin(std::future::ready(map.certificates().into_keys().collect()))
    }

    fn apply<'a>(&'a self, _: &'a NetworkMap, _: BTreeMap<Domain, Bundle>) -> BoxFuture<'a, ProxyReport> {
        Box::pin(std::future::ready(ProxyReport { ports: PROXY_PORTS.into(), problem: None }))
    }

    fn responses(&self) -> BoxFuture<'_, Option<Vec<Responses>>> {
        Box::pin(std::future::ready(None))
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

impl AcmeClient for HungAcmeClient {
    fn check(&self) -> Result<(), AcmeClientMissing> {
        Ok(())
    }

    fn order(&self, order: CertificateOrder) -> BoxFuture<'_, Result<String, OrderFailure>> {
        self.0.lock().push(order.name);
        Box::pin(std::future::pending())
    }
}
