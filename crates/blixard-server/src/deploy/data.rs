//! Works out what a deployment does with data: its renames, the VMs that it prunes, and the volumes that would start empty.

use std::collections::BTreeSet;

use blixard_core::deploy::notes::{self, Notes};
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::deploy::{
    dry_run, existing_backups, generated_secrets, host_paths, live_copies, losses, references, refusals,
    renames, unkept_files,
};
use blixard_core::model::ClusterState;
use blixard_core::model::command::{DeployData, Note};
use blixard_core::model::rejection::Rejection;
use blixard_core::ports::nix::Selection;
use blixard_model::VmId;

use super::{DeployError, Flake, Resolved};

pub(super) const HOSTS_AT_ONCE: usize = 16;
/// How many notes the record of a deployment keeps.
const NOTES_KEPT: usize = 32;

impl Resolved {
    /// The deployed VMs that the flake no longer defines. `None` if only a part of it is deployed.
    fn gone(&self, state: &ClusterState, flake: &Flake) -> Option<BTreeSet<VmId>> {
        (self.order.selection == Selection::All).then(|| {
            let absent = self.not_in_flake(state, flake).into_iter();
            let surplus = state.surplus(&flake.vms, &flake.rollout.settings);
            let gone = absent.filter(|(id, why)| *why == dry_run::Absence::Gone && !surplus.contains(id));
            gone.map(|(id, _)| id).collect()
        })
    }

    /// Like [`Self::gone`], but also if only a part of the flake is deployed, and with the VMs that its last deployment has removed.
    fn no_longer_defined(&self, state: &ClusterState, flake: &Flake) -> BTreeSet<VmId> {
        let mut absent = self.gone(state, flake).unwrap_or_default();
        if let Some(defined) = &flake.defined {
            let is_defined =
                |id: &VmId| defined.iter().any(|name| name == state.workload_of(id).name().as_str());
            let others = dry_run::unlisted(state, flake.identity(), self.order.by, &flake.vms, Some(defined));
            let gone =
                others.into_iter().filter(|(id, why)| *why == dry_run::Absence::Gone && !is_defined(id));
            absent.extend(gone.map(|(id, _)| id));
        }
        let scope = state.flake_scope(&flake.vms);
        let last =
            state.rollouts.deployments.values().rev().find(|record| flake.identity().matches(record.flake()));
        let removed = last.into_iter().flat_map(|record| &record.removed);
        let deleted = removed.filter(|id| !state.vms.contains_key(id) && !flake.vms.contains(id));
        absent.extend(deleted.filter(|id| scope.contains(id)).cloned());
        absent
    }

    /// Adds the renames and the pruned VMs to the deployment, and returns the refused renames.
    pub(super) fn plan_outgoing(&self, flake: &mut Flake, vms: &[ValidatedVm]) -> Vec<Rejection> {
        self.server.state.read(|state| {
            let gone = self.gone(state, flake);
            let (renames, refused) = renames::plan(state, vms, &flake.rollout, gone.as_ref());
            let gone = gone.unwrap_or_default();
            flake.rollout.data.pruned =
                if self.order.prune { gone } else { renames::surplus(state, &renames, &gone) };
            flake.rollout.data.renames = renames;
            refused
        })
    }

    /// A disk that was imported before its VM's first deployment may need another value than a neighbour has generated.
    async fn check_inherited_secrets(
        &self,
        vms: &[ValidatedVm],
        data: &DeployData,
        found: &mut Notes,
    ) -> Result<(), DeployError> {
        let (inherited, volumes) = self.server.state.read(|state| {
            let inherited = generated_secrets::inherited(state, vms);
            let volumes =
                inherited.iter().flat_map(|(vm, _)| generated_secrets::new_volumes_of(state, vm, data));
            let volumes: Vec<_> = volumes.collect();
            (inherited, volumes)
        });
        let occupied = self.occupied(&volumes).await?;
        for (vm, secret) in inherited.iter().filter(|(vm, _)| occupied.contains(&vm.vm)) {
            let text = format!(
                "the data on its host may need another value than that of the generated secret {secret}; set that value with \
                 `blixard secret set {secret}`"
            );
            found.require_consent(&vm.vm, &text);
        }
        Ok(())
    }

    /// Returns all notes, and adds the most important ones to the deployment.
    pub(super) async fn describe_data(
        &self,
        flake: &mut Flake,
        vms: &[ValidatedVm],
    ) -> Result<Vec<Note>, DeployError> {
        let (mut found, live_copies, new_paths) = self.server.state.read(|state| {
            let then = state.before_checks(&refusals::specs(vms), &flake.rollout, flake.identity())?;
            let mut found = notes::of(&then, vms, &flake.rollout.data, &self.no_longer_defined(state, flake));
            let mut warnings = losses::warnings(&then, &flake.vms, &flake.rollout);
            warnings.extend(references::dangling(&then, &refusals::specs(vms), &flake.rollout).warnings);
            if self.order.is_preview {
                warnings.extend(losses::take_overs(state, &flake.vms, flake.identity()));
            }
            found.notes.splice(..0, warnings);
            // A deployment's own start reports such a path.
            let new_paths = if self.order.is_preview { host_paths::of(&then, vms) } else { Vec::new() };
            Ok::<_, Rejection>((found, live_copies::of(&then, vms), new_paths))
        })?;
        let update_copies = self.server.state.read(|state| live_copies::of_updates(state, vms));
        self.warn_of_copies(&live_copies, &update_copies, &mut found).await;
        self.warn_of_new_paths(&new_paths, &mut found).await;
        let data = &mut flake.rollout.data;
        let ending = self.server.state.read(|state| unkept_files::ending_guests(state, vms, &data.pruned));
        self.find_unkept_files(&ending, &mut found).await;
        for old in std::mem::take(&mut found.left_for_paths) {
            let Some(vm) = vms.iter().find(|vm| vm.vm == old.vm) else { continue };
            let new = self.server.state.read(|state| generated_secrets::new_volumes_of(state, vm, data));
            if self.occupied(&new).await?.is_empty() {
                let text = format!(
                    "its new path has no data, while the flake no longer uses {old}; check the path, or copy the data there"
                );
                found.require_consent(&old.vm, &text);
            }
        }
        self.check_inherited_secrets(vms, data, &mut found).await?;
        self.look_for_backups(vms, data, &mut found).await;
        let unapplied = self.server.state.read(|state| {
            existing_backups::unapplied_repositories(state, vms, &flake.repository_tenants, &found)
        });
        for (vm, text) in unapplied {
            found.require_consent(vm, &text);
        }
        if !found.empty_starts.is_empty() && !self.order.starts_empty {
            return Err(DeployError::StartsEmpty(found.empty_starts));
        }
        data.displaced = found.displaced;
        data.notes.clone_from(&found.notes);
        data.notes.sort_by_key(|note| !note.is_warning);
        data.notes.truncate(NOTES_KEPT);
        Ok(found.notes)
    }
}
