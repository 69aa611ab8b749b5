//! What a host must know of a VM's domains and history to judge its guest.

use std::collections::BTreeSet;

use blixard_model::definition::{CheckOptions, CheckTarget, Health, Protocol, VmKind};
use blixard_model::{Definition, VmId};

use super::RunIntent;
use crate::model::{ClusterState, Generation, HealthHistory, PORTS_CHECKED_MAX, StepPhase, Vm};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Expectations {
    /// The guest's TCP ports that are published or have a domain.
    pub ports: BTreeSet<u16>,
    /// Those on which the previous generation answered, or this one if it has been healthy.
    pub required: BTreeSet<u16>,
    /// Whether the guest's generation has been healthy, and no rollout still watches it.
    pub is_proven: bool,
    pub check_options: CheckOptions,
    /// Whether the VM has HTTP checks, and the cluster can store that one is only redirected.
    pub reports_redirects: bool,
}

impl RunIntent {
    /// The key `health` as the flake has it.
    pub fn health(&self) -> Health {
        let options = self.expectations.as_ref().map(|expected| expected.check_options.clone());
        self.spec.health.with_options(&options.unwrap_or_default())
    }
}

impl Expectations {
    /// Those of the VM's target generation. `None` if its host must send no diagnosis, because the cluster cannot store
    /// one or there is nothing to observe.
    pub fn of(state: &ClusterState, id: &VmId) -> Option<Self> {
        if !state.machine_version.is_supported() {
            return None;
        }
        let vm = state.vms.get(id)?;
        let spec = state.target_spec(vm).filter(|spec| spec.kind == VmKind::Service)?;
        let ports = public_ports(state, id, spec);
        let has_http_check = spec.health.targets().any(|check| matches!(check, CheckTarget::Http { .. }));
        if ports.is_empty() && spec.agent.is_none() && !has_http_check {
            return None;
        }
        let target = vm.target_generation()?;
        let continued = state.continued_generation(vm).and_then(|number| vm.generations.get(&number));
        let mut required = target.answered.clone();
        if !was_healthy(target)
            && let Some(previous) = previous(state, id, vm)
        {
            // An update in place can move a published port, but it cannot be the cause if a service has stopped.
            let successors = successors(state, previous, spec);
            required
                .extend(successors.filter(|port| continued.is_none() || !previous.answered.contains(port)));
        }
        let is_proven = continued.is_some_and(was_healthy) || was_healthy(target) && !is_watched(state, id);
        let check_options = state.settings_of(target).check_options.clone();
        let required = &required & &ports;
        Some(Self { ports, required, is_proven, check_options, reports_redirects: has_http_check })
    }
}

fn was_healthy(generation: &Generation) -> bool {
    generation.health_history == HealthHistory::EverHealthy
}

fn public_ports(state: &ClusterState, id: &VmId, spec: &Definition) -> BTreeSet<u16> {
    if !spec.uses_cluster_network() || !state.network.addresses.contains_key(id) {
        return BTreeSet::new();
    }
    let routes = state.ingress.routes.get(state.workload_of(state.owner_of(id)));
    let has_domain =
        |name| routes.and_then(|routes| routes.get(name)).is_some_and(|route| !route.domains.is_empty());
    let tcp = spec.ports.iter().filter(|(_, port)| port.protocol == Protocol::Tcp);
    let public = tcp.filter(|(name, port)| port.publish.is_some() || has_domain(*name));
    public.map(|(_, port)| port.port).take(PORTS_CHECKED_MAX).collect()
}

/// The generation that the target replaces. The second instance of a surge has only its own.
fn previous<'a>(state: &'a ClusterState, id: &'a VmId, vm: &'a Vm) -> Option<&'a Generation> {
    match state.owner_of(id) {
        owner if owner == id => state.fallback(id, vm).map(|(_, generation)| generation),
        owner => state.vms.get(owner)?.target_generation(),
    }
}

/// The ports of `spec` that have the name, the number or the published port of one on which `previous` answered.
fn successors(state: &ClusterState, previous: &Generation, spec: &Definition) -> impl Iterator<Item = u16> {
    let earlier = state.specs.get(&previous.spec).into_iter().flat_map(|spec| &spec.ports);
    let answered =
        earlier.filter(|(_, old)| old.protocol == Protocol::Tcp && previous.answered.contains(&old.port));
    answered.flat_map(|(old_name, old)| {
        spec.ports.iter().filter_map(move |(name, new)| {
            let is_same = name == old_name
                || new.port == old.port
                || new.publish.is_some() && new.publish == old.publish;
            is_same.then_some(new.port)
        })
    })
}

/// Whether the VM has yet to stay healthy for `update.minHealthyMs`.
fn is_watched(state: &ClusterState, id: &VmId) -> bool {
    state.min_healthy(id) > 0
        && state.open_step(id).is_some_and(|step| {
            let is_current = state.vms.get(id).is_some_and(|vm| vm.target == step.after);
            is_current
                && !step.reverts
                && matches!(step.phase, StepPhase::Started { .. } | StepPhase::Healthy { .. })
        })
}
