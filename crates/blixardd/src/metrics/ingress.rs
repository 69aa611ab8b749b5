//! The metrics of an ingress host's proxy.

use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::ingress::Proxy;

use super::samples::vm_labels;
use super::{SampleSource, Samples};

/// The responses of the proxy. Its counters begin again at each reload.
pub struct ProxySource(pub Arc<dyn Proxy>);

#[async_trait]
impl SampleSource for ProxySource {
    async fn collect(&self) -> Samples {
        let (mut out, responses) = (Samples::default(), self.0.responses().await);
        out.gauge("ingress_up", "Whether the host's proxy responds.").add(&[], responses.is_some());
        for backend in responses.unwrap_or_default() {
            let [tenant, vm] = vm_labels(&backend.workload);
            for (code, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(backend.classes) {
                out.counter("ingress_requests", "Requests that the proxy has answered, by status.")
                    .add(&[tenant, vm, ("port", &backend.port), ("code", code)], count);
            }
        }
        out
    }
}
