//! The evaluate stage: finds a flake's VMs in the cache or with Nix, and validates them.

use std::collections::BTreeSet;

use blixard_core::deploy::older_commit::commit_of;
use blixard_core::deploy::validate::{ValidatedVm, admit, salvage};
use blixard_core::deploy::{defaults, features, generated_secrets, host_settings, replicas};
use blixard_core::model::NamedFlake;
use blixard_core::model::command::DeployRollout;
use blixard_core::model::rejection::Rejection;
use blixard_core::ports::nix::{self, EvaluateError, EvaluatedVm, EvaluationOptions, PartialResult};
use blixard_model::StorePath;
use blixard_model::definition::UpdateStrategy;
use tokio::sync::mpsc;

use super::cache::Validated;
use super::early_build::Batches;
use super::{DeployError, DeployProgress, Flake, Resolved, size};
use crate::capacity;

/// The VMs of a flake, which the cluster would accept as far as that is known before the build.
pub(crate) struct Evaluated {
    pub(crate) flake: Flake,
    /// Each replica of a group is listed.
    pub(crate) vms: Vec<ValidatedVm>,
    /// The runners that must be built.
    pub(crate) missing: BTreeSet<StorePath>,
}

impl Resolved {
    /// Evaluates and checks the flake, and builds nothing.
    pub(crate) async fn evaluate(&self) -> Result<Evaluated, DeployError> {
        let evaluated = self.evaluate_in_batches(None, true).await?;
        self.server.consensus.linearize().await?;
        self.check_commit(&evaluated.flake).await?;
        self.check_machine(&evaluated)?;
        Ok(evaluated)
    }

    /// Sends the VMs of each finished batch to `batches`. The observer learns of the affected VMs only at the first attempt.
    pub(super) async fn evaluate_in_batches(
        &self,
        batches: Option<Batches>,
        is_first_attempt: bool,
    ) -> Result<Evaluated, DeployError> {
        let mut valid_parts = None;
        let result = self.evaluate_and_check(batches, is_first_attempt, &mut valid_parts).await;
        if let (Err(error), Some(flake)) = (&result, valid_parts) {
            self.list_other_refusals(error, flake).await;
        }
        result
    }

    /// Leaves the valid parts of the flake in `valid_parts`.
    async fn evaluate_and_check(
        &self,
        batches: Option<Batches>,
        is_first_attempt: bool,
        valid_parts: &mut Option<Flake>,
    ) -> Result<Evaluated, DeployError> {
        let store = &self.server.state;
        store.read(features::check)?;
        let Validated { mut vms, missing, outputs } = match self.cached().await? {
            Some(found) => found,
            None => self.run_evaluator(batches, valid_parts).await?,
        };
        self.count_restarts(&mut vms);
        store.read(|state| defaults::protect(state, &mut vms));
        let mut flake = self.flake_of(&vms, &outputs)?;
        flake.rollout.on_failure = outputs.on_failure;
        flake.defined = outputs.defined;
        flake.repository_tenants = outputs.repository_tenants;
        let ignored: BTreeSet<_> = flake.warnings.iter().map(ToString::to_string).collect();
        let mut vms = replicas::expand(vms);
        *valid_parts = Some(flake.clone());
        if is_first_attempt {
            self.announce_affected(&flake);
        }
        // This comes before the other checks, whose errors describe the tenant's VMs and secrets.
        super::checks::check_roles(&self.order.grants, &vms)?;
        blixard_core::rules::refuse_first(self.plan_outgoing(&mut flake, &vms))?;
        store.read(|state| defaults::apply(state, &mut vms));
        self.check_limits(&flake, &vms).await?;
        self.check_vms(&flake, &vms).await?;
        let full = store.read(|state| capacity::hosts_without_room(state, capacity::added_mib(state, &vms)));
        capacity::measure(&self.server, self.hosts.as_ref(), full).await;
        let mut notes = self.describe_data(&mut flake, &vms).await?;
        let new_volumes =
            store.read(|state| generated_secrets::new_volumes(state, &vms, &flake.rollout.data));
        let occupied = self.occupied(&new_volumes).await?;
        let planned =
            store.read(|state| generated_secrets::plan(state, &vms, &flake.rollout.data, &occupied));
        let (new_secrets, about_secrets) = planned.map_err(Rejection::from)?;
        flake.new_secrets = new_secrets;
        notes.extend(about_secrets);
        flake.warnings.extend(notes.iter().filter(|note| note.is_warning).cloned());
        if is_first_attempt {
            // A preview reports its warnings with its result.
            let mut deferred = BTreeSet::new();
            if self.order.is_preview {
                deferred.extend(flake.warnings.iter().map(ToString::to_string));
            }
            let messages = ignored.into_iter().chain(notes.iter().map(ToString::to_string));
            for message in messages.filter(|message| !deferred.contains(message)) {
                self.observer.progress(DeployProgress::Message(message)).await;
            }
        }
        Ok(Evaluated { flake, vms, missing })
    }

    /// In `vms`, a group is still one VM.
    fn flake_of(&self, vms: &[ValidatedVm], outputs: &nix::Evaluated) -> Result<Flake, DeployError> {
        let rollout = DeployRollout {
            commit: self.order.commit(),

            gitops: self.order.gitops.clone(),
            ..replicas::rollout(vms)
        };
        // This comes before the expansion, which a small flake could otherwise use to allocate millions of VMs.
        size::check_count(replicas::count(vms))?;
        Ok(Flake {
            location: self.order.location.clone(),
            named: outputs
                .name
                .clone()
                .map(|name| NamedFlake { name, commit: commit_of(&self.order.source) }),
            rollout,
            vms: vms.iter().flat_map(replicas::member_ids).collect(),
            configurations: outputs.configurations.clone(),
            defined: None,
            repository_tenants: Vec::new(),
            declared: vms.to_vec(),
            warnings: features::ignored_keys(vms),
            new_secrets: [].into(),
        })
    }

    fn count_restarts(&self, vms: &mut [ValidatedVm]) {
        for vm in vms.iter_mut().filter(|vm| vm.definition.update.strategy == UpdateStrategy::Switch) {
            let count = self.server.state.read(|state| state.forced_restarts(&vm.vm, self.order.restarts));
            if count > 0 {
                vm.spec.forced_restarts = count;
            }
        }
    }

    pub(super) async fn suggest_settings(&self, vms: &[EvaluatedVm]) {
        if !self.order.is_preview {
            return;
        }
        let specs: Vec<_> = vms.iter().map(|vm| vm.spec.clone()).collect();
        if let Some(text) = self.server.state.read(|state| host_settings::missing(state, &specs)) {
            self.observer.progress(DeployProgress::Message(text)).await;
        }
    }

    pub(super) fn evaluation_options(&self) -> EvaluationOptions {
        EvaluationOptions {
            flake_id: self.order.location.to_string(),
            uses_cache: self.order.uses_cache,
            is_preview: self.order.is_preview,
        }
    }

    async fn run_evaluator(
        &self,
        batches: Option<Batches>,
        valid_parts: &mut Option<Flake>,
    ) -> Result<Validated, DeployError> {
        self.check_source().await?;
        self.observer.progress(DeployProgress::Evaluating).await;
        let (refuse, mut refusal) = mpsc::channel(1);
        let partial = |result| match (result, &batches) {
            (PartialResult::Counted(vms), _) => {
                if let Err(error) = size::check_count(vms) {
                    drop(refuse.try_send(error));
                }
            }
            (PartialResult::Evaluated(vms), Some(batches)) => drop(batches.send(vms)),
            (PartialResult::Evaluated(_), None) => {}
        };
        let evaluating = self.builder.evaluator.evaluate_in_batches(
            self.evaluation_options(),
            self.order.source.clone(),
            self.order.selection.clone(),
            self.nix_progress(),
            &partial,
        );
        let evaluated = tokio::select! {
            biased;
            Some(error) = refusal.recv() => return Err(error),
            evaluated = evaluating => evaluated,
        };
        if let Err(EvaluateError::Failed { trace, .. }) = &evaluated
            && self.order.show_trace
        {
            self.observer.progress(DeployProgress::Message(trace.clone())).await;
        }
        let outputs = evaluated?;
        if outputs.vms.is_empty() {
            return Err(DeployError::NoVms);
        }
        self.suggest_settings(&outputs.vms).await;
        if self.order.is_preview {
            let valid: Vec<_> = outputs.vms.iter().cloned().filter_map(salvage).collect();
            *valid_parts = self.flake_of(&valid, &outputs).ok();
        }
        let vms = admit(outputs.vms.clone()).map_err(DeployError::Invalid)?;
        let missing = self.builder.store.missing(vms.iter().map(|vm| vm.out.clone()).collect()).await?;
        Ok(Validated { vms, missing: missing.into_iter().collect(), outputs })
    }

    /// Checks that the store has the lock file, and the source with the hash in the order, so that exactly that source is
    /// evaluated. A cached result needs neither.
    async fn check_source(&self) -> Result<(), DeployError> {
        let source = &self.order.source;
        let path = source.path.clone();
        match self.builder.store.nar_hash(path.clone()).await? {
            Some(found) if found == source.nar_hash => {}
            Some(found) => return Err(DeployError::SourceHash { path, found, locked: source.nar_hash }),
            None => return Err(DeployError::NotUploaded { what: "source", path }),
        }
        let missing = self.builder.store.missing(source.lock.iter().cloned().collect()).await?.pop();
        missing.map_or(Ok(()), |path| Err(DeployError::NotUploaded { what: "lock file", path }))
    }
}
