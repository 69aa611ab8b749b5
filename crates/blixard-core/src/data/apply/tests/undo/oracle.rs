//! Checks the state and the network map against the flakes as they were written.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::{Egress, PathPrefix, Port};
use blixard_model::path_set::is_below;
use blixard_model::settings::Backup;
use blixard_model::{Definition, DeploymentId, Domain, Subnet, VmId};
use serde_json::{Value, json};

use super::Written;
use crate::model::{ClusterState, Deletion, DeploymentKind, DeploymentResult, Generation, InstanceName};
use crate::network::map::NetworkMap;
use crate::network::sites::MapRoute;

pub(super) const OPEN: &str = "a client reaches a generation without its guard";
pub(super) const BACKUP: &str = "backups end or their retention narrows before a deployment has succeeded";
pub(super) const INCOMPLETE: &str = "a VM has other settings than its generation";

const PATHS: [&str; 4] = ["/", "/a", "/a/b", "/c"];
const CLIENTS: [&str; 3] = ["192.0.2.1", "10.1.0.1", "10.0.0.1"];

#[derive(Default)]
pub(super) struct Oracle {
    pub(super) fault: Option<(&'static str, String)>,
    flakes: BTreeMap<(DeploymentId, String), Definition>,
    backups: BTreeMap<VmId, Backup>,
    successes: usize,
}

pub(super) fn parse(keys: &Value) -> Option<Definition> {
    let mut written = json!({ "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 } });
    written.as_object_mut()?.extend(keys.as_object()?.clone());
    Definition::parse(&written).ok()
}

fn refuses(port: &Port, client: Subnet, path: &str) -> bool {
    let is_in =
        |prefixes: &BTreeSet<PathPrefix>| prefixes.iter().any(|prefix| is_below(path, prefix.trimmed()));
    let is_listed =
        port.allow_clients.is_empty() || port.allow_clients.iter().any(|subnet| subnet.contains(client));
    !is_listed && (port.allow_clients_on.is_empty() || is_in(&port.allow_clients_on))
        || port
            .auth
            .as_ref()
            .is_some_and(|auth| (auth.only.is_empty() || is_in(&auth.only)) && !is_in(&auth.except))
}

/// The route that gets an anonymous request, unless a guard refuses it.
pub(super) fn admitting_route(
    map: &NetworkMap,
    domain: &Domain,
    client: Subnet,
    path: &str,
) -> Option<MapRoute> {
    let route = route_of(map, domain, path)?;
    let is_refused = route.all_guards().into_iter().map(|entry| entry.guard).any(|guard| {
        guard.applies_to(domain)
            && guard.paths.contains(path)
            && guard.clients().is_none_or(|listed| !listed.iter().any(|subnet| subnet.contains(client)))
    });
    (!is_refused).then_some(route)
}

fn route_of(map: &NetworkMap, domain: &Domain, path: &str) -> Option<MapRoute> {
    let length = |route: &MapRoute| {
        let matching =
            route.http.paths.iter().map(PathPrefix::trimmed).filter(|prefix| is_below(path, prefix));
        matching.map(str::len).max().or(route.http.paths.is_empty().then_some(0))
    };
    let routes = map.sites.get(domain)?.routes();
    routes
        .iter()
        .max_by_key(|route| length(route))
        .filter(|route| length(route).is_some() && route.redirect.is_none())
        .cloned()
}

/// Each domain and path that is served, with its route.
fn served(map: &NetworkMap) -> impl Iterator<Item = (&Domain, &'static str, MapRoute)> {
    let all = map.sites.keys().flat_map(|domain| PATHS.map(|path| (domain, path)));
    all.filter_map(move |(domain, path)| Some((domain, path, route_of(map, domain, path)?)))
}

/// Each URL that is served, and whether it is open to everyone.
pub(super) fn urls(map: &NetworkMap) -> BTreeMap<String, bool> {
    let is_open = |domain, path| admitting_route(map, domain, CLIENTS[0].parse().unwrap(), path).is_some();
    served(map).map(|(domain, path, _)| (format!("{domain}{path}"), is_open(domain, path))).collect()
}

/// The keys of [`urls`] that these workloads serve.
pub(super) fn urls_of(map: &NetworkMap, workloads: &BTreeSet<VmId>) -> BTreeSet<String> {
    let selected = served(map).filter(|(.., route)| workloads.contains(&route.workload));
    selected.map(|(domain, path, _)| format!("{domain}{path}")).collect()
}

/// Each VM's definition in force, with its further guards and names.
pub(super) fn definitions(state: &ClusterState) -> BTreeMap<VmId, Value> {
    let kept = state.vms.iter().filter(|(id, vm)| vm.deletion == Deletion::Keep && state.owner_of(id) == *id);
    kept.map(|(id, vm)| {
        let workload = state.workload_of(id);
        let definition = state.settings_in_force(id).definition(state.target_spec(vm).unwrap());
        (
            id.clone(),
            json!([definition, state.ingress.kept_guards(workload), state.ingress.aliases.get(workload)]),
        )
    })
    .collect()
}

impl Oracle {
    pub(super) fn require(&mut self, is_right: bool, fault: &'static str, detail: impl FnOnce() -> String) {
        if !is_right && self.fault.is_none() {
            self.fault = Some((fault, detail()));
        }
    }

    pub(super) fn remember(&mut self, deployment: DeploymentId, flake: &[Written<'_>]) {
        for (name, _, keys) in flake {
            let mut definition = parse(keys).unwrap();
            definition.stop_timeout_ms.get_or_insert(blixard_model::definition::FORMER_STOP_TIMEOUT_MS);
            // Only the deployment acts on these keys.
            definition.auto_backup = true;
            if let Some(backup) = &mut definition.backup {
                backup.omit_shares.clear();
            }
            self.flakes.insert((deployment, (*name).to_owned()), definition);
        }
    }

    fn written(&self, workload: &VmId, generation: &Generation) -> &Definition {
        let name = generation.former.as_ref().map_or(workload, |former| &former.workload).name();
        &self.flakes[&(generation.deployment, name.to_string())]
    }

    /// Protection comes first, and goes last.
    pub(super) fn check_always(&mut self, state: &ClusterState, map: &NetworkMap) {
        for (name, entry) in map.vms.iter().filter(|(_, entry)| entry.healthy) {
            let id = state.vm_of(&InstanceName::from_host(name.clone()));
            let vm = &state.vms[&id];
            let workload = state.workload_of(&id);
            let ports = self.written(workload, &vm.generations[&vm.run.generation().unwrap()]).ports.clone();
            for port in ports.values() {
                self.require(port.auth.is_none() || entry.closed, OPEN, || format!("{id}, from another VM"));
                let requests =
                    CLIENTS.iter().flat_map(|client| PATHS.map(|path| (client.parse().unwrap(), path)));
                for (client, path) in requests.filter(|(client, path)| refuses(port, *client, path)) {
                    let mut routes =
                        map.sites.keys().filter_map(|domain| admitting_route(map, domain, client, path));
                    let is_reached = routes.any(|route| {
                        (route.workload == *workload || route.partner.as_ref() == Some(workload))
                            && entry.served.get(&route.port) == Some(&port.port)
                    });
                    self.require(!is_reached, OPEN, || format!("{id}{path}, from {client}"));
                }
            }
        }
        self.check_backups(state);
    }

    fn check_backups(&mut self, state: &ClusterState) {
        let records = state.rollouts.deployments.values();
        let results =
            records.filter(|record| record.kind == DeploymentKind::Deploy).filter_map(|record| record.end);
        let successes = results
            .filter(|end| matches!(end.result, DeploymentResult::Succeeded | DeploymentResult::Superseded))
            .count();
        let has_succeeded = std::mem::replace(&mut self.successes, successes) < successes;
        let in_use = state.vms.iter().filter(|(id, vm)| {
            state.volumes.contains_key(*id)
                && crate::model::managed(state.target_spec(vm).unwrap()).next().is_some()
        });
        let earlier = std::mem::take(&mut self.backups);
        for (id, _) in in_use {
            // The name of the host key follows the data through a rename.
            let data = state.key_name(id);
            let now = state.data.backup_setting(id).cloned();
            let is_safe = earlier.get(data).is_none_or(|before| {
                now.as_ref()
                    .is_some_and(|now| now.keep.last == 0 || (1..=now.keep.last).contains(&before.keep.last))
            });
            let is_confirmed = has_succeeded
                || state.data.operations.contains_key(id)
                    && state.open_step(id).is_none()
                    && !state.vms[id].wanted();
            self.require(is_safe || is_confirmed, BACKUP, || id.to_string());
            self.backups.extend(now.map(|now| (data.clone(), now)));
        }
    }

    /// Undoing is complete: a VM whose group agrees has the definition of its generation, apart from the stated exceptions.
    pub(super) fn check_at_rest(&mut self, state: &ClusterState) {
        for (id, vm) in state.vms.iter().filter(|(_, vm)| vm.wanted()) {
            let workload = state.workload_of(id);
            let target = vm.target_generation().unwrap();
            let siblings = state.vms_of_workload(workload).filter(|(_, sibling)| !sibling.rollout.held);
            if siblings
                .filter_map(|(_, sibling)| sibling.target_generation())
                .any(|other| other.settings != target.settings)
            {
                continue;
            }
            let mut written = self.written(workload, target).clone();
            let in_force = state.settings_in_force(id).definition(&state.specs[&target.spec]);
            written.replicas = None;
            // These deployments do not narrow the default.
            if let Some(network) = &mut written.network {
                network.egress.get_or_insert(Egress::All);
            }
            written.shares.iter_mut().for_each(|share| share.state = share.holds_state());
            written.update.after.retain(|name| {
                in_force.update.after.contains(name)
                    || state.holds_domains(&name.parse().unwrap())
                        && vm.rollback.is_none()
                        && !state.has_gone_back(id)
            });
            let mut differences = written.differences(&in_force);
            let is_exempt = |key: &str| {
                key == "placement.onPartition"
                    || in_force.backup.is_some() && (key == "backup" || key.starts_with("backup.keep"))
            };
            differences.retain(|difference| !is_exempt(&difference.key));
            self.require(differences.is_empty(), INCOMPLETE, || format!("{id}: {differences:?}"));
        }
    }
}
