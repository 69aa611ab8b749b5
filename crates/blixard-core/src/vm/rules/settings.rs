//! Which settings and guards are in force while generations differ. See docs/design/undo.md.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::VolumeKind;
use blixard_model::settings::{Backup, Keep, Protection};
use blixard_model::{Definition, Settings, VmId};

use crate::access::state::HostResource;
use crate::ingress::state::{Cover, Guard, Ingress, Site};
use crate::model::{ClusterState, Deletion, DeploymentKind, Feature, Generation, StepPhase, Vm, second_name};

/// A retention that keeps every backup that either keeps.
pub(crate) fn wider(first: Keep, second: Keep) -> Keep {
    if first == Keep::default() || second == Keep::default() {
        return Keep::default();
    }
    Keep {
        last: first.last.max(second.last),
        hourly: first.hourly.max(second.hourly),
        daily: first.daily.max(second.daily),
        weekly: first.weekly.max(second.weekly),
        monthly: first.monthly.max(second.monthly),
        yearly: first.yearly.max(second.yearly),
    }
}

impl ClusterState {
    /// `wanted`, except that it neither ends the backups of `current` nor narrows their retention.
    pub(crate) fn safe_protection(
        &self,
        current: &VmId,
        wanted: Protection,
        spec: &Definition,
    ) -> Protection {
        let exists = |backup: &Backup| self.data.policy.repository(current.tenant(), &backup.to).is_some();
        let has_data = |spec: &Definition| {
            spec.storage().any(|volume| matches!(volume.kind, VolumeKind::Local | VolumeKind::Rbd))
        };
        let present = self.data.backup_setting(current).cloned();
        let is_changing =
            self.open_step(current).is_some() || self.target_spec_of(current).is_some_and(has_data);
        let backup = match (present, wanted.backup) {
            (Some(present), Some(next)) => Some(Backup {
                keep: wider(present.keep, next.keep),
                to: if exists(&next) || !exists(&present) { next.to } else { present.to },
                schedule: next.schedule.or(present.schedule),
            }),
            (present, None) if has_data(spec) || is_changing => present,
            (_, next) => next,
        };
        Protection { backup, ..wanted }
    }

    /// The generation whose routes and update rules a workload has: the next one of most of its active VMs.
    pub(crate) fn leading_generation<'a>(&'a self, workload: &'a VmId) -> Option<&'a Generation> {
        let mut votes = BTreeMap::new();
        for (id, vm) in self.vms_of_workload(workload).filter(|(_, vm)| vm.deletion == Deletion::Keep) {
            let generation = self.next_generation(id)?;
            let is_idle = match self.open_step(id).filter(|step| step.phase == StepPhase::Waiting) {
                Some(step) => step.goal().is_none(),
                None => vm.rollout.held,
            };
            let key = (is_idle, vm.is_retiring(), generation.settings);
            let (count, _) = votes.entry(key).or_insert((0_usize, generation));
            *count += 1;
        }
        let winner = votes.into_iter().min_by_key(|&((is_idle, is_retiring, _), (count, generation))| {
            (is_idle, is_retiring, Reverse(count), generation.revision)
        });
        winner.map(|(_, (_, generation))| generation)
    }

    /// The generations that serve a workload's requests, or that a deployment in progress may start.
    fn live_generations<'a>(&'a self, workload: &'a VmId) -> Vec<&'a Generation> {
        let mut live = Vec::new();
        for (id, vm) in self.vms_of_workload(workload) {
            let mut numbers = vec![vm.run.generation(), vm.wanted().then_some(vm.target)];
            if let Some(step) = self.open_step(id).filter(|step| !step.reverts) {
                numbers.extend([step.earlier_generation(), (!step.is_finished()).then_some(step.after)]);
            }
            live.extend(numbers.iter().flatten().filter_map(|number| vm.generations.get(number)));
            if self.rollouts.surges.contains_key(id) {
                live.extend(second_name(id).and_then(|second| self.vms.get(&second)?.target_generation()));
            }
        }
        live.sort_by_key(|generation| (generation.settings, generation.spec));
        live.dedup_by_key(|generation| (generation.settings, generation.spec));
        live
    }

    /// The value of [`Ingress::further_guards`] for a workload.
    pub(crate) fn further_guards(&self, workload: &VmId) -> BTreeMap<String, Vec<Guard>> {
        let ingress = &self.ingress;
        let mut ports = ingress.kept_guards(workload);
        let Some(routes) = ingress.routes.get(workload) else { return ports };
        let mut others = Vec::new();
        for generation in self.live_generations(workload) {
            let Some(spec) = self.specs.get(&generation.spec) else { continue };
            if generation.settings.as_ref() == ingress.routed.get(workload) {
                continue;
            }
            let settings = self.settings_of(generation);
            let then = Ingress::of(workload, settings);
            for name in routes.iter().filter(|(_, route)| !route.domains.is_empty()).map(|(name, _)| name) {
                // A name that had no domains must not become a way around the guard of another name for its port.
                let was_routed =
                    settings.rollout.routes.get(name).is_some_and(|route| !route.domains.is_empty());
                let number = self.served_port(workload, spec, name);
                let reached = spec
                    .ports
                    .iter()
                    .filter(|(other, port)| Some(port.port) == number && (*other == name || !was_routed));
                let defined = ingress.defined_guards(workload, name);
                let guards = reached.flat_map(|(other, _)| then.defined_guards(workload, other));
                for guard in guards.filter_map(|guard| guard.without(&defined, Cover::AsStrict)) {
                    guard.add_to(ports.entry(name.clone()).or_default());
                }
            }
            others.push(then);
        }
        let handovers = self.vms_of_workload(workload).filter_map(|(id, _)| self.rollouts.handovers.get(id));
        let heir = handovers
            .filter(|handover| !handover.is_reverted())
            .find_map(|handover| self.vms.get(handover.heir.as_ref()?)?.target_generation());
        others.extend(heir.map(|generation| Ingress::of(workload, self.settings_of(generation))));
        for then in others {
            let now = Ingress::of(workload, &self.settings_in_force(workload));
            for exposure in then.exposures(&now, Cover::AsStrict) {
                exposure.guard.add_to(ports.entry(exposure.port).or_default());
            }
        }
        ports
    }

    /// Whether the proxies send requests to the VM now that a generation with these settings must not get.
    pub(crate) fn gains_guard(&self, id: &VmId, vm: &Vm, next: &Settings) -> bool {
        let Some(current) = vm.target_generation().map(|target| self.settings_of(target)) else {
            return false;
        };
        if current == next || current.rollout.routes.is_empty() || !self.has_clients(id, vm) {
            return false;
        }
        let before = Ingress::of(id, current);
        let after = Ingress::of(id, next);
        let is_stricter = |site: Site<'_>| {
            let present = before.defined_guards(id, site.port);
            let guards = after.defined_guards(id, site.port);
            guards.into_iter().any(|guard| guard.without(&present, Cover::AsStrict).is_some())
        };
        before.claims().any(is_stricter) || !after.exposures(&before, Cover::AsStrict).is_empty()
    }

    /// Whether undoing may give a site back to its workload. It takes nothing from another flake or tenant.
    pub(crate) fn may_reclaim(&self, site: &Site<'_>) -> bool {
        let tenant = site.workload.tenant();
        let limits = self.access.policy.as_ref().and_then(|policy| policy.tenants.get(tenant));
        let flake_of = |workload| self.vms_of_workload(workload).next().map(|(_, vm)| vm.flake());
        let wildcard = site.domain.wildcard();
        let mut others = self.ingress.claims().filter(|other| {
            if other.workload.tenant() != tenant {
                return other.domain == site.domain
                    || *other.domain == wildcard
                    || site.domain.is_wildcard() && other.domain.wildcard() == wildcard;
            }
            other.domain == site.domain
                && other.path == site.path
                && flake_of(other.workload)
                    .zip(flake_of(site.workload))
                    .is_some_and(|(theirs, ours)| !theirs.matches(ours))
        });
        limits.is_none_or(|limits| limits.allow.permits(&HostResource::Domain(site.domain.clone())))
            && !others.any(|other| self.holds_domains(other.workload))
    }

    /// The aliases of a workload that these settings do not define.
    pub(crate) fn kept_aliases(&self, workload: &VmId, settings: &Settings) -> BTreeSet<&VmId> {
        let aliases = self.ingress.aliases.get(workload).into_iter().flatten();
        aliases.filter(|alias| settings.data.renamed_from.as_ref() != Some(alias)).collect()
    }

    /// Whether the VM needs a deployment before exactly these settings are in force, even if its generation has them.
    pub(crate) fn departs_from(&self, id: &VmId, settings: &Settings) -> bool {
        let is_under_way = self.latest_step(id).is_some_and(|(_, record, _)| {
            record.is_open() && record.kind == DeploymentKind::Deploy && record.failure.is_none()
        });
        !is_under_way && self.differs_from(id, settings)
    }

    /// Whether the VM keeps something that only the success of a deployment ends.
    pub(crate) fn awaits_confirmation(&self, id: &VmId) -> bool {
        self.has(Feature::SettingsHistory)
            && self.next_generation(id).is_some_and(|next| self.differs_from(id, self.settings_of(next)))
    }

    fn differs_from(&self, id: &VmId, settings: &Settings) -> bool {
        let workload = self.workload_of(id);
        self.settings_in_force(id) != *settings
            || !self.ingress.kept_guards(workload).is_empty()
            || !self.kept_aliases(workload, settings).is_empty()
            || self.ingress.claims_of(workload).any(|site| self.ingress.rival(&site).is_some())
    }
}
