//! Derives the settings in force from the generations, after each command. See docs/design/undo.md.
//!
//! Protection only grows here, until [`ClusterState::confirm_settings`] finds that a deployment has succeeded.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::{Protection, Rollout, Routes};
use blixard_model::{Settings, Sha256Hash, VmId};

use crate::apply::ApplyContext;
use crate::ingress::state::store;
use crate::model::{ClusterState, DeploymentKind, DeploymentResult, Feature, Released, StepPhase, Vm};
use crate::rollout::rules::order;

impl ClusterState {
    /// Runs once, when version 12 becomes active: every stored generation gets the settings in force.
    pub(crate) fn inherit_settings(&mut self, context: ApplyContext) {
        for id in self.vms.keys().cloned().collect::<Vec<_>>() {
            let workload = self.workload_of(self.owner_of(&id)).clone();
            // `vm scale` gave its replicas only a part of the settings.
            let first = workload.replica(0).ok().filter(|first| self.workload_of(first) == &workload);
            let settings = self.settings_in_force(first.as_ref().unwrap_or(self.owner_of(&id)));
            let digest = self.store_settings(&settings);
            for generation in self.vms.get_mut(&id).into_iter().flat_map(|vm| vm.generations.values_mut()) {
                generation.settings = digest;
            }
            self.add_aliases(&workload, settings.data.renamed_from, context);
            self.ingress.routed.extend(digest.map(|digest| (workload, digest)));
            self.unsettled.insert(id);
        }
    }

    pub(crate) fn store_settings(&mut self, settings: &Settings) -> Option<Sha256Hash> {
        let digest = settings.digest()?;
        self.settings.entry(digest).or_insert_with(|| settings.clone());
        Some(digest)
    }

    pub(crate) fn settle_settings(&mut self, context: ApplyContext) {
        let context = ApplyContext { by: None, ..context };
        // Each round that changes something names those VMs again, and the last one changes nothing.
        loop {
            let vms = std::mem::take(&mut self.unsettled);
            if vms.is_empty() || !self.has(Feature::SettingsHistory) {
                return;
            }
            let vms: BTreeSet<VmId> = vms.iter().map(|id| self.owner_of(id).clone()).collect();
            let workloads: BTreeSet<VmId> = vms.iter().map(|id| self.workload_of(id).clone()).collect();
            for id in &vms {
                self.settle_data_settings(id, context);
            }
            self.settle_update_rules(&workloads);
            self.settle_routes(&workloads, context);
        }
    }

    pub(crate) fn settle_data_settings(&mut self, id: &VmId, context: ApplyContext) {
        let Some(generation) = self.next_generation(id) else { return };
        let Some(spec) = self.specs.get(&generation.spec) else { return };
        let settings = self.settings_of(generation);
        let protection = self.safe_protection(id, settings.rollout.protection.clone(), spec);
        let mut data = settings.data.clone();
        data.http.clear();
        store(&mut self.data.settings, id, data);
        self.set_protection(id, protection, context);
    }

    /// A rollout keeps its rules to its end, also on the way back.
    fn settle_update_rules(&mut self, workloads: &BTreeSet<VmId>) {
        let mut orders = Vec::new();
        for workload in workloads {
            if self.vms_of_workload(workload).any(|(id, _)| self.open_step(id).is_some()) {
                continue;
            }
            let Some(generation) = self.leading_generation(workload) else { continue };
            let present = self.rollouts.settings.get(workload).cloned().unwrap_or_default();
            let mut rules = Rollout {
                replicas: present.replicas,
                protection: Protection::default(),
                routes: Routes::new(),
                ..self.settings_of(generation).rollout.clone()
            };
            let returning = rules.after.extract_if(.., |other| !present.after.contains(other));
            orders.extend(returning.map(|other| (workload, other)));
            store(&mut self.rollouts.settings, workload, rules);
        }
        for (workload, other) in orders {
            self.restore_order(workload, other);
        }
    }

    /// Adds an entry to `update.after`, unless that VM is gone or the entry would close a cycle.
    fn restore_order(&mut self, workload: &VmId, other: VmId) {
        if self.members_of(&other).is_empty()
            || order::earlier(self, &other, &BTreeMap::new()).contains(workload)
        {
            return;
        }
        let after = &mut self.rollouts.settings.entry(workload.clone()).or_default().after;
        after.push(other);
        after.sort();
    }

    pub(crate) fn add_aliases(
        &mut self,
        workload: &VmId,
        names: impl IntoIterator<Item = VmId>,
        context: ApplyContext,
    ) {
        for name in names.into_iter().filter(|name| name != workload) {
            if self.ingress.aliases.entry(workload.clone()).or_default().insert(name) {
                self.ingress.revision = context.revision;
            }
        }
    }

    /// Moves the kept guards of a VM to its step, with a copy of any kept backup.
    fn release_kept(&mut self, id: &VmId) {
        let workload = self.workload_of(id).clone();
        // An outgoing VM has the guards of its successor, which a later deployment has added.
        let released = if self.is_outgoing(id) { None } else { self.ingress.kept.remove(&workload) };
        let mut guards = released.unwrap_or_default();
        let protection = self.settings_in_force(id).rollout.protection;
        let Some((number, _, step)) = self.latest_step(id) else { return };
        let former = step.renamed.as_ref().map(|renamed| self.workload_of(&renamed.from));
        guards.extend(former.and_then(|former| self.ingress.kept.get(former)).into_iter().flatten().cloned());
        let numbers = step.before.into_iter().chain([step.after]);
        let generations = numbers.filter_map(|number| self.vms.get(id)?.generations.get(&number));
        let is_defined = generations
            .map(|generation| &self.settings_of(generation).rollout.protection.backup)
            .any(|backup| *backup == protection.backup);
        let step = self.rollouts.deployments.get_mut(&number).and_then(|record| record.steps.get_mut(id));
        if let Some(step) = step
            && !(guards.is_empty() && is_defined)
        {
            step.released = Some(Box::new(Released { guards, protection }));
        }
    }

    /// Gives a VM that is rolled back the protection that it had kept before the undone deployment.
    pub(crate) fn keep_again(&mut self, id: &VmId, released: &Released, context: ApplyContext) {
        let workload = self.workload_of(id).clone();
        for guard in released.guards.clone() {
            guard.add_to(self.ingress.kept.entry(workload.clone()).or_default());
        }
        let Some(spec) = self.target_spec_of(id) else { return };
        let protection = self.safe_protection(id, released.protection.clone(), spec);
        self.set_protection(id, protection, context);
    }

    /// Deployment `ended` has just ended. If it, or the one that took it over, has succeeded, its VMs get exactly
    /// their definitions.
    pub(crate) fn confirm_settings(&mut self, ended: u64, context: ApplyContext) {
        let records = &self.rollouts.deployments;
        let Some(record) = records.get(&ended) else { return };
        let related = records
            .iter()
            .filter(|(_, other)| other.kind == DeploymentKind::Deploy && self.is_same_flake(other, record));
        let results: Vec<_> =
            related.filter_map(|(&number, other)| Some((number, other, other.end?))).collect();
        let mut confirmed = Vec::new();
        for &(number, earlier, end) in &results {
            let has_succeeded = results.iter().any(|&(later_number, later, later_end)| {
                let took_over = end.result == DeploymentResult::Superseded
                    && later_number > number
                    && later.started <= end.at;
                later_end.result == DeploymentResult::Succeeded
                    && [number, later_number].contains(&ended)
                    && (later_number == number || took_over)
            });
            if has_succeeded {
                let done = earlier.steps.iter().filter(|(id, step)| {
                    step.phase == StepPhase::Done
                        && self.vms.get(*id).is_some_and(|vm| {
                            vm.rollout.deployment == Some(number) && vm.target == step.after
                        })
                });
                confirmed.extend(done.map(|(id, _)| id.clone()));
            }
        }
        for id in confirmed {
            let Some(target) = self.vms.get(&id).and_then(Vm::target_generation) else { continue };
            let settings = self.settings_of(target).clone();
            let workload = self.workload_of(&id).clone();
            self.release_kept(&id);
            self.set_protection(&id, settings.rollout.protection, context);
            self.win_contested(&workload, context);
            if store(&mut self.ingress.aliases, &workload, settings.data.renamed_from.into_iter().collect()) {
                self.ingress.revision = context.revision;
            }
            self.unsettled.insert(id);
        }
    }
}
