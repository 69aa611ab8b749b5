//! Decides when the host connects to a guest's TCP ports, and explains a port that does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use blixard_model::definition::Protocol;

use super::Evidence;
use crate::fencing::assignment::{Attachment, RunIntent};
use crate::model::{Diagnosis, PORTS_CHECKED_MAX};
use crate::time::BootMillis;

/// Servers log a connection without a request, so an open port is tried rarely while the agent sees its listener.
const LISTENING_INTERVAL_MS: u64 = 30_000;
const UNOBSERVED_INTERVAL_MS: u64 = 10_000;
/// Consecutive failures after which a port that was open counts as closed.
const MISSES_MAX: u32 = 3;
/// SSH and LLMNR, whose listeners do not show that the guest's application runs.
const SYSTEM_PORTS: [u16; 2] = [22, 5355];

#[derive(Debug, Default)]
struct PortState {
    tried_at: Option<BootMillis>,
    has_answered: bool,
    misses: u32,
    cause: String,
}

#[derive(Debug)]
pub(super) struct Ports {
    /// `None` outside the cluster network, where Blixard sends no traffic to the guest.
    address: Option<Ipv4Addr>,
    declared: BTreeSet<u16>,
    /// The ports that are published or have a domain.
    public: BTreeSet<u16>,
    states: BTreeMap<u16, PortState>,
}

impl Ports {
    /// `known` is what earlier checks of the same guest have found.
    pub(super) fn new(run: &RunIntent, known: &Diagnosis) -> Self {
        let tcp = run.spec.ports.values().filter(|port| port.protocol == Protocol::Tcp);
        let open = known
            .open_ports
            .iter()
            .map(|port| (*port, PortState { has_answered: true, ..PortState::default() }));
        let closed = known.closed_ports.iter().map(|(port, cause)| {
            (*port, PortState { misses: MISSES_MAX, cause: cause.clone(), ..PortState::default() })
        });
        Self {
            address: if let Attachment::Cluster { address, .. } = run.network { Some(address) } else { None },
            declared: tcp.map(|port| port.port).collect(),
            public: BTreeSet::new(),
            states: open.chain(closed).collect(),
        }
    }

    /// While a unit is in trouble and no public port has answered, other ports show whether the guest still serves.
    pub(super) fn due(&mut self, evidence: &Evidence, is_troubled: bool) -> Vec<SocketAddr> {
        let Some(address) = self.address else { return Vec::new() };
        self.public = evidence.expectations.as_ref().map_or_default(|expected| expected.ports.clone());
        let mut wanted = self.public.clone();
        if is_troubled && !self.has_served() {
            let listeners = listeners(evidence).into_iter().flatten().filter(|_| self.declared.is_empty());
            let reachable = listeners
                .filter(|listener| self.reaches(listener.ip()) && !SYSTEM_PORTS.contains(&listener.port()));
            wanted.extend(
                self.declared.iter().copied().chain(reachable.map(SocketAddr::port)).take(PORTS_CHECKED_MAX),
            );
        }
        self.states.retain(|port, _| wanted.contains(port));
        wanted
            .into_iter()
            .filter(|port| self.is_due(*port, evidence))
            .map(|port| (address, port).into())
            .collect()
    }

    fn is_due(&self, port: u16, evidence: &Evidence) -> bool {
        let interval = match bound_to(port, evidence) {
            Some(addresses) if addresses.iter().any(|address| self.reaches(*address)) => {
                LISTENING_INTERVAL_MS
            }
            Some(_) => 0,
            None => UNOBSERVED_INTERVAL_MS,
        };
        let answered_at =
            self.states.get(&port).filter(|state| state.misses == 0).and_then(|state| state.tried_at);
        answered_at.is_none_or(|at| evidence.now.since(at) >= interval)
    }

    pub(super) fn record(&mut self, port: u16, error: Option<String>, evidence: &Evidence) {
        let explanation = self.explain(port, evidence);
        let state = self.states.entry(port).or_default();
        state.tried_at = Some(evidence.now);
        state.has_answered |= error.is_none();
        state.misses = if error.is_some() { state.misses.saturating_add(1) } else { 0 };
        // The kernel's error can alternate, and each change of the cause is an entry of the Raft log.
        if let Some(cause) = explanation.or(if state.misses == 1 { error } else { None }) {
            state.cause = cause;
        }
    }

    fn explain(&self, port: u16, evidence: &Evidence) -> Option<String> {
        let addresses = bound_to(port, evidence)?;
        let shown = addresses.iter().take(2).map(ToString::to_string).collect::<Vec<_>>().join(" and ");
        Some(if addresses.is_empty() {
            "no program in the guest listens on it".to_owned()
        } else if self.is_misbound(port, evidence) {
            format!("the guest listens only on {shown}; set the service's address to 0.0.0.0")
        } else {
            format!(
                "the guest listens on {shown}; check that its firewall and the service accept IPv4 connections"
            )
        })
    }

    /// Whether the port's service has started, but on addresses that the host cannot reach.
    pub(super) fn is_misbound(&self, port: u16, evidence: &Evidence) -> bool {
        bound_to(port, evidence).is_some_and(|addresses| {
            !addresses.is_empty() && !addresses.iter().any(|address| self.reaches(*address))
        })
    }

    fn reaches(&self, listener: IpAddr) -> bool {
        listener.is_unspecified() || self.address.is_some_and(|address| listener == address)
    }

    pub(super) fn accepts_connections(&self) -> bool {
        self.states.values().any(|state| state.misses == 0)
    }

    /// Whether a public port has answered since the guest started.
    pub(super) fn has_served(&self) -> bool {
        self.states.iter().any(|(port, state)| state.has_answered && self.public.contains(port))
    }

    pub(super) fn describe(&self, evidence: &Evidence, diagnosis: &mut Diagnosis) {
        let public = evidence.expectations.iter().flat_map(|expected| &expected.ports);
        let checked = public.filter_map(|port| self.states.get_key_value(port));
        let (open, closed): (Vec<_>, Vec<_>) =
            checked.partition(|(_, state)| state.has_answered && state.misses < MISSES_MAX);
        diagnosis.open_ports = open.into_iter().map(|(port, _)| *port).collect();
        diagnosis.closed_ports =
            closed.into_iter().map(|(port, state)| (*port, state.cause.clone())).collect();
    }
}

fn listeners(evidence: &Evidence) -> Option<&[SocketAddr]> {
    evidence.guest.as_ref()?.listeners.as_deref()
}

/// The addresses on which the guest listens with this port, if its agent has listed them.
fn bound_to(port: u16, evidence: &Evidence) -> Option<Vec<IpAddr>> {
    Some(listeners(evidence)?.iter().filter(|listener| listener.port() == port).map(SocketAddr::ip).collect())
}
