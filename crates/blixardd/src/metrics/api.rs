//! Counts API calls. Methods come from the permission table, so a caller cannot create label values.

use std::time::Duration;

use blixard_core::access::methods::Method;
use blixard_server::CallObserver;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tonic::Code;

/// In seconds, from a local read to a write that waits for an election.
const BUCKETS: [f64; 10] = [0.001, 0.005, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

type Label<V = &'static str> = [(&'static str, V); 1];

#[derive(Debug)]
pub struct ApiMetrics {
    requests: Family<(Label, Label<String>), Counter>,
    latency: Family<Label, Histogram>,
    unauthenticated: Counter,
    permission_denied: Counter,
    rate_limited: Counter,
}

impl ApiMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let requests = Family::default();
        let latency = Family::<Label, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS));
        let refusals = Family::<Label, Counter>::default();
        // `increase()` misses the first event of a series that does not start at 0.
        let [unauthenticated, permission_denied, rate_limited] =
            ["unauthenticated", "permission_denied", "rate_limited"]
                .map(|reason| refusals.get_or_create_owned(&[("reason", reason)]));
        registry.register("api_requests", "Finished API calls", requests.clone());
        registry.register("api_request_duration_seconds", "Time until the response begins", latency.clone());
        registry.register("api_refusals", "Refused API calls", refusals);
        Self { requests, latency, unauthenticated, permission_denied, rate_limited }
    }
}

impl CallObserver for ApiMetrics {
    fn responded(&self, method: &'static Method, latency: Duration) {
        self.latency.get_or_create(&label(method)).observe(latency.as_secs_f64());
    }

    fn finished(&self, method: &'static Method, code: Code) {
        self.requests.get_or_create(&(label(method), [("code", format!("{code:?}"))])).inc();
        let refusals = match code {
            Code::Unauthenticated => &self.unauthenticated,
            Code::PermissionDenied => &self.permission_denied,
            _ => return,
        };
        refusals.inc();
    }

    fn rate_limited(&self) {
        self.rate_limited.inc();
    }
}

fn label(method: &Method) -> Label {
    [("method", method.path.rsplit('.').next().unwrap_or(method.path))]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::testing::Scraped;

    #[test]
    fn calls_are_counted_by_method_and_result() {
        let mut registry = Registry::default();
        let metrics = ApiMetrics::register(&mut registry);
        let list = blixard_core::access::methods::find("/blixard.v1.VmService/List").unwrap();
        metrics.responded(list, Duration::from_millis(250));
        for code in [Code::Ok, Code::Ok, Code::PermissionDenied, Code::ResourceExhausted] {
            metrics.finished(list, code);
        }
        let scraped = Scraped::of_registry(&registry);
        assert_eq!(scraped.get("api_requests_total{method=VmService/List,code=Ok}"), Some(2.0));
        assert_eq!(scraped.get("api_request_duration_seconds_sum{method=VmService/List}"), Some(0.25));
        assert_eq!(scraped.get("api_refusals_total{reason=permission_denied}"), Some(1.0));
        assert_eq!(scraped.get("api_refusals_total{reason=rate_limited}"), Some(0.0));
    }
}
