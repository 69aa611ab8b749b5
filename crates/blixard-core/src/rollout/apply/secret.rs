//! Rolls new values of secrets out, and takes them back if that fails. See docs/design/rollouts.md.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::OnFailure;
use blixard_model::{GenerationNumber, SecretId, TenantName, VmId};

use super::ApplyContext;
use super::record::{new_record, new_step};
use crate::deploy::apply::add_generation;
use crate::model::{
    ClusterState, Deletion, Deployment, DeploymentKind, EventKind, Feature, FlakeIdentity, GENERATIONS_KEPT,
    Generation, HealthHistory, Secret, SecretChange, SecretOrigin, SourceId, StepPhase,
};

/// Why the values of secrets change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reason {
    Set,
    /// `blixard secret rollback`.
    Rollback,
    /// The rollout of the values has failed. These VMs have the earlier values already.
    Revert(BTreeSet<VmId>),
}

impl ClusterState {
    /// Makes these the current values of one tenant's secrets, and replaces the VMs that use them.
    pub(crate) fn roll_out_secrets(
        &mut self,
        values: BTreeMap<SecretId, Secret>,
        reason: &Reason,
        context: ApplyContext,
    ) {
        let Some(source) = source_of(values.keys()) else { return };
        let is_done = |vm: &VmId| matches!(reason, Reason::Revert(done) if done.contains(self.owner_of(vm)));
        let users = |id| self.restarted_by_secret(id).into_iter().filter(|vm| !is_done(vm)).collect();
        let users: BTreeMap<SecretId, Vec<VmId>> = values.keys().map(|id| (id.clone(), users(id))).collect();
        let all: BTreeSet<&VmId> = users.values().flatten().collect();
        let points = self.proven_points(all.iter().copied());
        for (id, value) in values {
            let vms = users.get(&id).into_iter().flatten().filter(|vm| points.contains_key(vm)).cloned();
            let is_revert = matches!(reason, Reason::Revert(_));
            let change = SecretChange { since: context.revision, vms: vms.collect(), is_revert };
            let origin = self.origin_of(&value, reason);
            let is_restored = *reason != Reason::Set && self.has(Feature::CheckedRollback);
            let value = Secret { at: context.at, by: context.by, origin, is_restored, ..value };
            let version = self.secrets.replace(&id, value, change);
            self.retry_certificates(&id);
            self.note(context, EventKind::SecretSet { secret: id, version });
        }
        for id in all {
            if !points.contains_key(self.owner_of(id)) {
                // Only stopped and deleted VMs reject a restart, and the list has neither.
                drop(self.restart_vm(id, context));
            }
        }
        let kind = DeploymentKind::Secret { goes_back: *reason != Reason::Set };
        let record = new_record(kind, FlakeIdentity { source: &source, named: None }, context);
        self.record_secret_steps(record, points, context);
    }

    fn origin_of(&self, value: &Secret, reason: &Reason) -> Option<SecretOrigin> {
        if value.generated.is_none() || !self.has(Feature::SecretOrigin) {
            return None;
        }
        let after = (*reason == Reason::Set).then_some(self.data.last_operation);
        let is_recovered = after.is_some() && self.incarnation() > blixard_model::Incarnation(1);
        let incarnation = is_recovered.then(|| self.incarnation());
        value.origin.or(Some(SecretOrigin { at: value.at, after, incarnation }))
    }

    /// The generation to which each VM would be reverted. A VM that does not work with its present values has none.
    fn proven_points<'a>(&self, vms: impl Iterator<Item = &'a VmId>) -> BTreeMap<VmId, GenerationNumber> {
        let unfinished = self.unfinished_workloads();
        let point = |id: &VmId| {
            let vm = self.vms.get(id)?;
            if self.is_task(vm) || vm.failure().is_some() || self.owner_of(id) != id {
                return None;
            }
            let point = self.starting_point(id, &unfinished)?;
            if vm.generations.get(&point)?.was_healthy() {
                return Some((id.clone(), point));
            }
            // An unfinished deployment may have left no proven generation. A VM that serves must still wait for its turn.
            (self.has(Feature::GradualSecrets) && self.is_up(vm)).then(|| (id.clone(), vm.target))
        };
        vms.filter_map(point).collect()
    }

    /// Like any later deployment, this one takes over the unfinished steps of its VMs.
    fn record_secret_steps(
        &mut self,
        mut record: Deployment,
        points: BTreeMap<VmId, GenerationNumber>,
        context: ApplyContext,
    ) {
        for (id, before) in points {
            record.paused |=
                self.latest_step(&id).is_some_and(|(_, open, step)| open.paused && !step.is_finished());
            let Some(after) = self.add_secret_generation(&id, before, context) else { continue };
            let mut phase = StepPhase::Waiting;
            if !self.is_rolled(&id) {
                self.set_target(&id, after, context);
                phase = StepPhase::Started { at: context.at, stuck: false };
            }
            self.note(context, EventKind::GenerationAdded { vm: id.clone(), generation: after });
            record.steps.insert(id, new_step(Some(before), after, phase));
        }
        if !record.steps.is_empty() {
            self.open_deployment(Deployment { on_failure: OnFailure::RevertAll, ..record }, context);
        }
    }

    fn add_secret_generation(
        &mut self,
        id: &VmId,
        before: GenerationNumber,
        context: ApplyContext,
    ) -> Option<GenerationNumber> {
        let generation = Generation {
            at: context.at,
            revision: context.revision,
            secrets_at: context.revision,
            health_history: HealthHistory::None,
            ..self.next_generation(id)?.clone()
        };
        let with_data = self.data.generation_with_data(id);
        let vm = self.vms.get_mut(id)?;
        let kept = [Some(vm.target), Some(before), with_data];
        // Changes of secrets must not push out the generations that a rollback needs.
        let pairs = vm.generations.iter().zip(vm.generations.values().skip(1));
        let mut spare =
            pairs.filter(|((_, older), next)| older.is_secret_change() && next.is_secret_change());
        let is_used = |number| {
            kept.contains(&Some(number))
                || [vm.run.generation(), vm.last_healthy(), vm.last_booted()].contains(&Some(number))
        };
        let spare = spare.find(|((number, _), _)| !is_used(**number)).map(|((number, _), _)| *number);
        if let Some(number) = spare
            && vm.generations.len() >= GENERATIONS_KEPT
        {
            vm.generations.remove(&number);
        }
        Some(add_generation(vm, generation, kept))
    }

    /// Ends each change whose VMs are in no deployment any more. If one of them went back, so does the secret.
    pub(crate) fn settle_secrets(&mut self, context: ApplyContext) {
        let changes = self.secrets.changes.iter();
        let ended = changes.filter(|(_, change)| change.vms.iter().all(|id| self.open_step(id).is_none()));
        let ended: Vec<SecretId> = ended.map(|(id, _)| id.clone()).collect();
        let mut reverts: BTreeMap<TenantName, (BTreeMap<SecretId, Secret>, BTreeSet<VmId>)> = BTreeMap::new();
        for id in ended {
            let Some(SecretChange { since, mut vms, is_revert }) = self.secrets.changes.remove(&id) else {
                continue;
            };
            vms.retain(|id| {
                let vm = self.vms.get(id).filter(|vm| vm.deletion == Deletion::Keep);
                vm.and_then(|vm| vm.target_generation()).is_some_and(|target| target.secrets_at < since)
            });
            if !is_revert
                && !vms.is_empty()
                && let Some(previous) = self.secrets.previous.get(&id)
            {
                let (values, done) = reverts.entry(id.tenant().clone()).or_default();
                done.append(&mut vms);
                values.insert(id, previous.clone());
            }
        }
        for (values, done) in reverts.into_values() {
            self.roll_out_secrets(values, &Reason::Revert(done), ApplyContext { by: None, ..context });
        }
    }
}

/// Names the secrets, or only their tenant if they are many.
fn source_of<'a>(mut ids: impl Iterator<Item = &'a SecretId> + Clone) -> Option<SourceId> {
    let names: Vec<String> = ids.clone().map(ToString::to_string).collect();
    let tenant = ids.next()?.tenant();
    format!("secret:{}", names.join(",")).parse().or_else(|_| format!("secret:{tenant}/*").parse()).ok()
}
