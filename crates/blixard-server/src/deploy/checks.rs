//! Refuses a deployment before its VMs are built. `apply` repeats the checks that a race could defeat.

use std::collections::BTreeSet;

use blixard_core::access::redact::redact;
use blixard_core::access::state::{Grants, TenantRole};
use blixard_core::deploy::refusals::{self, specs};
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::deploy::{
    declaring_host, defaults, dry_run, features, older_commit, references, replicas, uncovered_shares,
};
use blixard_core::model::ClusterState;
use blixard_core::model::command::TakeOver;
use blixard_core::model::rejection::Rejection;
use blixard_core::rollout::rules::workloads_of;
use blixard_core::rules::refuse_first;
use blixard_core::schedule::cron::DueTimes;
use blixard_model::settings::{Backup, HttpRoute, Protection, Route};
use blixard_model::{Domain, VmId};

use super::{DeployError, DeployProgress, Evaluated, Flake, Resolved, prune, secrets, size, to_status};
use crate::gate::Caller;

impl Resolved {
    pub(super) fn announce_affected(&self, flake: &Flake) {
        let mut vms = self.server.state.read(|state| prune::removed(&self.preview_unlisted(state, flake)));
        // The role is not checked yet, and users can read their own audit entries.
        vms.retain(|vm| self.order.grants.has(vm.tenant(), TenantRole::Viewer));
        vms.extend(flake.vms.iter().cloned());
        self.observer.affects(&vms);
    }

    /// Shows at once what would otherwise take one attempt each.
    pub(crate) async fn list_other_refusals(&self, first: &DeployError, mut flake: Flake) {
        let mut vms = std::mem::take(&mut flake.declared);
        vms.retain(|vm| self.order.grants.has(vm.vm.tenant(), TenantRole::Deployer));
        if vms.is_empty() {
            return;
        }
        let state = self.server.state.read(ClusterState::clone);
        // The order of the other VMs would reveal which VMs their tenants have.
        flake.rollout.settings = replicas::settings(&vms);
        flake.rollout.protection = replicas::protection(&vms);
        flake.rollout.data.settings = replicas::data_settings(&vms);
        let mut expanded = replicas::expand(vms.clone());
        let renames = self.plan_outgoing(&mut flake, &expanded);
        defaults::apply(&state, &mut expanded);
        let mut refused = refusals::unavailable(
            &state,
            flake.identity(),
            &expanded,
            &flake.rollout,
            self.order.take_over,
            renames,
        );
        refused.extend(refusals::missing(&state, &vms));
        if self.order.take_over == TakeOver::Refuse {
            let elsewhere = |vms| dry_run::check_machine(&state, flake.identity(), self.order.by, vms).err();
            refused.extend(expanded.chunks(1).filter_map(elsewhere));
        }
        refused.retain(|refusal| !is_part_of(first, refusal, &expanded));
        let caller = Caller::unaudited(None, self.order.grants.clone());
        let first_status = to_status(first, &caller);
        let lines: BTreeSet<_> = refused
            .into_iter()
            .map(DeployError::from)
            .chain(self.bad_schedules(&flake, &expanded))
            .chain(store_shares(&state, &expanded))
            .chain(uncovered_shares::find(&expanded).into_iter().map(DeployError::from))
            .chain(self.other_hosts_guests(&state, &flake, &expanded))
            .map(|error| to_status(&error, &caller))
            .filter(|status| status.message() != first_status.message())
            .map(|status| {
                let hint = blixard_api::hint::hint_of(&status).map_or_default(|hint| format!("; {hint}"));
                redact(&state, &self.order.grants, &format!("also refused: {}{hint}", status.message()))
            })
            .collect();
        for line in lines {
            self.observer.progress(DeployProgress::Message(line)).await;
        }
    }

    /// Checks each tenant's `allow` and quota.
    pub(super) async fn check_limits(&self, flake: &Flake, vms: &[ValidatedVm]) -> Result<(), DeployError> {
        let specs = specs(vms);
        self.check_current(|state| {
            let then = state.before_checks(&specs, &flake.rollout, flake.identity())?;
            Ok(then.check_limits_after_scaling(&specs, &flake.rollout.settings)?)
        })
        .await
    }

    pub(super) async fn check_vms(&self, flake: &Flake, vms: &[ValidatedVm]) -> Result<(), DeployError> {
        let store = &self.server.state;

        store.read(|state| features::check_keys(state, vms))?;
        refuse_first(self.bad_schedules(flake, vms))?;
        if vms.iter().any(|vm| vm.definition.runner.declared_in.is_some()) {
            // The other guest may just have been deployed through another server.
            self.server.consensus.linearize().await?;
            store.read(|state| refuse_first(self.other_hosts_guests(state, flake, vms)))?;
        }
        self.check_current(|state| Ok(state.check_repositories(&flake.rollout)?)).await?;
        let specs = specs(vms);
        self.check_current(|state| {
            let then = state.before_checks(&specs, &flake.rollout, flake.identity())?;
            vms.iter().try_for_each(|vm| then.check_one_host(&vm.vm, &vm.system, &vm.spec))?;
            then.check_routes(&flake.vms, &flake.rollout)
        })
        .await?;
        self.check_current(|state| refuse_first(state.sign_in_refusals(&specs, &flake.rollout))).await?;
        self.check_current(|state| state.check_order(&specs, &flake.rollout.settings)).await?;
        self.check_current(|state| {
            let then = state.before_checks(&specs, &flake.rollout, flake.identity())?;
            refuse_first(references::dangling(&then, &specs, &flake.rollout).refusals)
        })
        .await?;
        if vms.iter().any(|vm| vm.spec.has_secret_keys()) {
            // The secret may just have been set through another server.
            self.server.consensus.linearize().await?;
            store.read(|state| secrets::check(state, vms))?;
        }
        store.read(|state| refuse_first(store_shares(state, vms)))?;
        refuse_first(uncovered_shares::find(vms))?;
        size::check(&self.order, flake, vms, store.encoding())
    }

    fn other_hosts_guests(
        &self,
        state: &ClusterState,
        flake: &Flake,
        vms: &[ValidatedVm],
    ) -> Vec<DeployError> {
        if self.order.take_over == TakeOver::Allow {
            return Vec::new();
        }
        let conflicts = declaring_host::conflicts(state, vms, flake.configurations.as_deref());
        conflicts.into_iter().map(DeployError::from).collect()
    }

    fn bad_schedules(&self, flake: &Flake, vms: &[ValidatedVm]) -> Vec<DeployError> {
        let of_tasks = vms.iter().filter_map(|task| Some((&task.vm, task.spec.schedule.as_ref()?)));
        let protections = flake.rollout.protection.iter();
        let of_backups = protections
            .filter_map(|(vm, protection)| Some((vm, protection.backup.as_ref()?.schedule.as_ref()?)));
        let of_verifications =
            vms.iter().filter_map(|vm| Some((&vm.vm, vm.definition.backup.as_ref()?.verify.as_ref()?)));
        let now = self.server.clock.wall();
        let all = of_tasks.chain(of_backups).chain(of_verifications);
        all.filter_map(|(vm, schedule)| {
            Some(DeployError::Schedule(vm.clone(), DueTimes::check(schedule, now).err()?))
        })
        .collect()
    }

    /// Repeats a failed check on the current state, because its cause may just have been removed through another server.
    async fn check_current(
        &self,
        check: impl Fn(&ClusterState) -> Result<(), Rejection>,
    ) -> Result<(), DeployError> {
        if self.server.state.read(&check).is_err() {
            self.server.consensus.linearize().await?;
            self.server.state.read(&check)?;
        }
        Ok(())
    }

    /// Rejects VMs that were last deployed from the same local path on another node, where it may be a different flake.
    pub(super) fn check_machine(&self, Evaluated { flake, vms, .. }: &Evaluated) -> Result<(), Rejection> {
        if self.order.take_over == TakeOver::Allow {
            return Ok(());
        }
        self.server.state.read(|state| dry_run::check_machine(state, flake.identity(), self.order.by, vms))
    }

    /// Names the changed settings for backups and ports. A plan has them in its own output.
    pub(super) async fn announce_settings(&self, flake: &Flake) {
        if self.order.is_preview {
            return;
        }
        for change in self.server.state.read(|state| setting_changes(state, flake)) {
            self.observer.progress(DeployProgress::Message(change)).await;
        }
    }

    /// Refuses to replace or prune VMs that come from a newer commit, unless the order allows it.
    pub(super) async fn check_commit(&self, flake: &Flake) -> Result<(), DeployError> {
        let Some(named) = &flake.named else { return Ok(()) };
        let older = self.server.state.read(|state| {
            let scope = state.flake_scope(&flake.vms);
            let is_affected = |id| flake.vms.contains(id) || self.order.prune && scope.contains(id);
            let affected = state.vms.iter().filter(|&(id, _)| is_affected(id));
            let recorded = affected.filter_map(|(_, vm)| vm.named.as_ref());
            let remembered = flake.vms.iter().filter_map(|id| older_commit::remembered(state, named, id));
            older_commit::find(named, recorded.chain(remembered))
        });
        let Some(older) = older else { return Ok(()) };
        if !self.order.allows_older {
            return Err(older.into());
        }
        self.observer.progress(DeployProgress::Message(format!("warning: {older}"))).await;
        Ok(())
    }
}

fn setting_changes(state: &ClusterState, flake: &Flake) -> Vec<String> {
    let mut changes = protection_changes(state, flake);
    for workload in workloads_of(&flake.vms, &flake.rollout.settings).into_values().collect::<BTreeSet<_>>() {
        let [old, new] = [&state.ingress.routes, &flake.rollout.routes]
            .map(|all| all.get(workload).cloned().unwrap_or_default());
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let [old, new] = [&old, &new].map(|routes| routes.get(name).cloned().unwrap_or_default());
            let http = flake.rollout.data.settings.get(workload).and_then(|settings| settings.http.get(name));
            let http =
                http_changes(state.ingress.http_of(workload, name), &http.cloned().unwrap_or_default());
            let [old_paths, new_paths] = [&state.ingress.guarded_paths, &flake.rollout.guarded_paths]
                .map(|all| all.get(workload).and_then(|ports| ports.get(name)).cloned().unwrap_or_default());
            let preflight = (old_paths.allow_preflight != new_paths.allow_preflight)
                .then(|| format!("has `auth.allowPreflight` {}", new_paths.allow_preflight));
            let limits = [
                ("allowClientsOn", old_paths.clients, new_paths.clients),
                ("auth.only", old_paths.auth, new_paths.auth),
            ];
            let limits = limits
                .into_iter()
                .filter(|(_, old, new)| old != new)
                .map(|(key, _, paths)| format!("has `{key}` {}", serde_json::json!(paths)));
            let of_port = route_changes(&old, &new).chain(http).chain(limits).chain(preflight);
            changes.extend(of_port.map(|change| format!("{workload}: port {name} {change}")));
        }
    }
    changes
}

fn route_changes(old: &Route, new: &Route) -> impl Iterator<Item = String> {
    let only = |route: &Route, other: &Route, verb: &str| {
        let names: Vec<_> =
            route.domains.iter().filter(|name| !other.domains.contains(name)).map(Domain::as_str).collect();
        (!names.is_empty()).then(|| format!("{verb} {}", names.join(", ")))
    };
    let clients: Vec<_> = new.allow_clients.iter().map(ToString::to_string).collect();
    let clients =
        if clients.is_empty() { "all clients".to_owned() } else { format!("only {}", clients.join(", ")) };
    let changes = [
        only(new, old, "serves"),
        only(old, new, "no longer serves"),
        (old.allow_clients != new.allow_clients && !new.domains.is_empty())
            .then(|| format!("admits {clients}")),
        (old.prefer_local != new.prefer_local).then(|| format!("has `preferLocal = {}`", new.prefer_local)),
    ];
    changes.into_iter().flatten()
}

fn http_changes(old: &HttpRoute, new: &HttpRoute) -> Vec<String> {
    let [old, new] =
        [old, new].map(|route| serde_json::json!(route).as_object().cloned().unwrap_or_default());
    let removed =
        old.keys().filter(|key| !new.contains_key(*key)).map(|key| format!("no longer has `{key}`"));
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
    removed.chain(changed.map(|(key, value)| format!("has `{key}` {value}"))).collect()
}

fn protection_changes(state: &ClusterState, flake: &Flake) -> Vec<String> {
    let none = Protection::default();
    let mut changes = BTreeSet::new();
    for (id, workload) in workloads_of(&flake.vms, &flake.rollout.settings) {
        let old = state.data.protected.get(id).map_or(&none, |protected| &protected.settings);
        let new = flake.rollout.protection.get(workload).unwrap_or(&none);
        if old.backup != new.backup {
            changes.extend(new.backup.as_ref().map(|backup| format!("{workload}: {}", describe(backup))));
        }
        // A VM that only gains the default needs no announcement.
        if old.rollback_data != new.rollback_data || old.auto_rollback_data && !new.has_trials() {
            let value = match (new.rollback_data, new.auto_rollback_data) {
                (true, _) => "on",
                (false, true) => "on for updates that restart the guest",
                (false, false) => "off",
            };
            changes.insert(format!("{workload}: `update.rollbackData` is {value}"));
        }
    }
    changes.into_iter().collect()
}

fn describe(Backup { to, schedule, keep }: &Backup) -> String {
    let when = schedule.as_ref().map_or_else(
        || "on request".to_owned(),
        |schedule| format!("at `{}` in {}", schedule.cron, schedule.time_zone),
    );
    let rules: Vec<_> = keep.rules().map(|(rule, count)| format!("{rule} {count}")).collect();
    let kept = if rules.is_empty() { "all".to_owned() } else { rules.join(", ") };
    format!("backed up to {to} {when}; keeps {kept}")
}

/// Whether the error already says what `other` would.
fn is_part_of(error: &DeployError, other: &Rejection, vms: &[ValidatedVm]) -> bool {
    match (error, other) {
        (DeployError::MissingSecrets(_), Rejection::Secret(_)) => true,
        // Validation reports a conflict within the flake, unless one of its VMs is invalid.
        (DeployError::Invalid(errors), Rejection::Claimed { claim, owner, .. }) => {
            let mut claims = vms.iter().filter(|vm| vm.vm == *owner).flat_map(|vm| vm.spec.claims());
            claims
                .find(|held| held.stored_text() == *claim)
                .is_some_and(|claim| errors.iter().any(|error| error.claim.as_ref() == Some(&claim)))
        }
        _ => other.to_string() == error.to_string(),
    }
}

/// The tenants of a deployment are known only after its evaluation, so the middleware cannot check them.
pub(super) fn check_roles(grants: &Grants, vms: &[ValidatedVm]) -> Result<(), DeployError> {
    let ids = vms.iter().map(|validated| &validated.vm);
    let refused: Vec<VmId> =
        ids.filter(|vm| !grants.has(vm.tenant(), TenantRole::Deployer)).cloned().collect();
    if refused.is_empty() { Ok(()) } else { Err(DeployError::NotDeployer(refused)) }
}

/// The shares of the flake's own files, for which a VM would wait indefinitely.
fn store_shares(state: &ClusterState, vms: &[ValidatedVm]) -> Vec<DeployError> {
    vms.iter()
        .flat_map(|ValidatedVm { vm, spec, .. }| {
            state.unlisted_store_shares(spec).map(|share| DeployError::StoreShare {
                vm: vm.clone(),
                tag: share.tag.clone(),
                directory: share.source.clone(),
            })
        })
        .collect()
}
