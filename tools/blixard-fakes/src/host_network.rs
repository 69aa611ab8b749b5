//! A host's part of the cluster network, and its network services, in memory.

use std::collections::BTreeMap;

use async_trait::async_trait;
use blixard_core::model::NodeReport;
use blixard_core::network::map::NetworkMap;
use blixard_core::ports::host_network::{
    HostNetwork, HostNetworkError, Inspection, NetworkService, NetworkServices, ServiceKind,
};
use blixard_core::ports::units::UnitError;
use blixard_model::network::TUNNEL_PORT;
use tokio::sync::watch;

/// The public WireGuard key of every [`FakeHostNetwork`].
pub const TUNNEL_KEY: &str = "fakefakefakefakefakefakefakefakefakefakefaA=";

/// Clones share state, so a clone is the same host after a restart of its daemon.
#[derive(Debug, Clone, Default)]
pub struct FakeHostNetwork {
    state: watch::Sender<HostState>,
}

/// The state of a [`FakeHostNetwork`].
#[derive(Debug, Clone, Default)]
pub struct HostState {
    /// The map in force. As on a real host, there is none while no VM has an address.
    pub map: Option<NetworkMap>,
    /// The number of calls of `apply`, including failed ones.
    pub attempts: usize,
    failure: Option<HostNetworkError>,
    is_busy: bool,
    report: Option<NodeReport>,
}

impl FakeHostNetwork {
    /// Makes `apply` fail with this message, or succeed again.
    pub fn set_failure(&self, message: Option<&str>) {
        self.state.send_modify(|state| state.failure = message.map(|text| HostNetworkError(text.to_owned())));
    }

    /// While the host is busy, `apply` does not return.
    pub fn set_busy(&self, is_busy: bool) {
        self.state.send_modify(|state| state.is_busy = is_busy);
    }

    pub fn set_report(&self, report: NodeReport) {
        self.state.send_modify(|state| state.report = Some(report));
    }

    pub fn state(&self) -> HostState {
        self.state.borrow().clone()
    }

    /// Waits until the state meets a condition.
    pub async fn wait_for(&self, condition: impl FnMut(&HostState) -> bool) {
        // This fails only without a sender, and `self` is one.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

#[async_trait]
impl HostNetwork for FakeHostNetwork {
    async fn stored_map(&self) -> Option<NetworkMap> {
        self.state().map
    }

    async fn tunnel_identity(&self) -> Result<(String, u16), HostNetworkError> {
        Ok((TUNNEL_KEY.to_owned(), TUNNEL_PORT))
    }

    async fn apply(&self, map: &NetworkMap) -> Result<(), HostNetworkError> {
        self.wait_for(|state| !state.is_busy).await;
        let failure = self.state().failure;
        self.state.send_modify(|state| {
            state.attempts += 1;
            if failure.is_none() {
                state.map = map.active_range().map(|_| map.clone());
            }
        });
        failure.map_or(Ok(()), Err)
    }

    async fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    async fn report(&self) -> Option<NodeReport> {
        let state = self.state();
        state.map.and(state.report)
    }

    async fn refusals(
        &self,
        _: std::collections::BTreeSet<blixard_model::VmId>,
    ) -> blixard_core::ports::host_network::Refusals {
        [].into()
    }

    async fn inspect(&self, _: &NetworkMap, _: bool) -> Inspection {
        Inspection::default()
    }
}

/// Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeNetworkServices {
    state: watch::Sender<ServicesState>,
}

/// The state of [`FakeNetworkServices`].
#[derive(Debug, Clone, Default)]
pub struct ServicesState {
    pub running: BTreeMap<&'static str, NetworkService>,
    /// The name of each service that was started, in order.
    pub started: Vec<&'static str>,
}

impl FakeNetworkServices {
    pub fn state(&self) -> ServicesState {
        self.state.borrow().clone()
    }
}

#[async_trait]
impl NetworkServices for FakeNetworkServices {
    async fn ensure(&self, service: NetworkService) -> Result<(), UnitError> {
        self.state.send_modify(|state| {
            if state.running.get(service.name).is_some_and(|old| old.description == service.description) {
                return;
            }
            state.started.push(service.name);
            if service.kind != ServiceKind::Settings {
                state.running.insert(service.name, service);
            }
        });
        Ok(())
    }

    async fn remove(&self, name: &'static str) -> Result<(), UnitError> {
        self.state.send_modify(|state| drop(state.running.remove(name)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &'static str, description: &str, kind: ServiceKind) -> NetworkService {
        NetworkService { name, description: description.to_owned(), argv: vec!["true".to_owned()], kind }
    }

    #[tokio::test]
    async fn service_restarts_only_for_new_description() {
        let services = FakeNetworkServices::default();
        for description in ["old", "old", "new"] {
            services.ensure(service("dns", description, ServiceKind::Unprivileged)).await.unwrap();
        }
        assert_eq!(services.state().started, ["dns", "dns"]);
        for _ in 0..2 {
            services.remove("dns").await.unwrap();
        }
        assert!(services.state().running.is_empty());
    }

    #[tokio::test]
    async fn settings_service_runs_each_time() {
        let services = FakeNetworkServices::default();
        for _ in 0..2 {
            services.ensure(service("sysctl", "same", ServiceKind::Settings)).await.unwrap();
        }
        assert_eq!(services.state().started, ["sysctl", "sysctl"]);
    }
}
