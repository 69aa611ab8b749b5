//! Works out what a deployment does with data: its renames, the VMs that it prunes, and the volumes that would start empty
//! although their repository has backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_convert::encode_repository;
use blixard_core::backups::ListedBackup;
use blixard_core::deploy::notes::{self, Notes};
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::deploy::{
    dry_run, host_paths, live_copies, losses, references, refusals, renames, unkept_files,
};
use blixard_core::model::ClusterState;
use blixard_core::model::command::{DeployData, Note};
use blixard_core::model::data::{Backend, NameSpan};
use blixard_core::model::pending::restore_hint;
use blixard_core::model::rejection::Rejection;
use blixard_core::ports::nix::Selection;
use blixard_types::{NodeId, RepositoryName, TenantName, VmId};
use futures_util::StreamExt;
use tonic::Status;

use super::{DeployError, Flake, Resolved};
use crate::{backups, status};

/// How long a deployment waits for one host to read a repository.
const LIST_TIMEOUT: Duration = Duration::from_secs(45);
pub(super) const HOSTS_AT_ONCE: usize = 16;
/// How many notes the record of a deployment keeps.
const NOTES_KEPT: usize = 32;

impl Resolved {
    /// The deployed VMs that the flake no longer defines. `None` if only a part of it is deployed.
    fn gone(&self, state: &ClusterState, flake: &Flake) -> Option<BTreeSet<VmId>> {
        (self.order.selection == Selection::All).then(|| {
            let absent = self.not_in_flake(state, flake);
            let surplus = state.surplus(&flake.vms, &flake.rollout.settings);
            absent
                .into_iter()
                .filter(|(id, why)| *why == dry_run::Absence::Gone && !surplus.contains(id))
                .map(|(id, _)| id)
                .collect()
        })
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

    /// Returns all notes, and adds the most important ones to the deployment.
    pub(super) async fn describe_data(
        &self,
        flake: &mut Flake,
        vms: &[ValidatedVm],
    ) -> Result<Vec<Note>, DeployError> {
        let (mut found, live_copies, new_paths) = self.server.state.read(|state| {
            let then = state.before_checks(&refusals::specs(vms), &flake.rollout, flake.identity())?;
            let mut found =
                notes::of(&then, vms, &flake.rollout.data, &self.gone(state, flake).unwrap_or_default());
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
        let mut repositories: BTreeMap<_, Vec<&VmId>> = BTreeMap::new();
        for ValidatedVm { vm, definition, .. } in vms {
            let Some(backup) = definition.backup.as_ref().filter(|backup| !backup.start_empty) else {
                continue;
            };
            let may_start_empty =
                found.adopting.contains(vm) || found.empty.iter().any(|empty| empty.vm == *vm);
            let owner = data.renames.get(vm).unwrap_or(vm);
            if may_start_empty && self.server.state.read(|state| !state.volumes.contains_key(owner)) {
                repositories.entry((vm.tenant(), &backup.to)).or_default().push(vm);
            }
        }
        for (repository, vms) in repositories {
            self.look_for_backups(repository, &vms, data, &mut found).await;
        }
        if !found.doubts.is_empty() && !self.order.starts_empty {
            return Err(DeployError::StartsEmpty(found.doubts));
        }
        data.displaced = found.displaced;
        data.notes.clone_from(&found.notes);
        data.notes.sort_by_key(|note| !note.is_warning);
        data.notes.truncate(NOTES_KEPT);
        Ok(found.notes)
    }

    /// Finds the backups of VMs that would start empty.
    async fn look_for_backups(
        &self,
        (tenant, name): (&TenantName, &RepositoryName),
        vms: &[&VmId],
        data: &mut DeployData,
        found: &mut Notes,
    ) {
        let (cluster, series) = self.server.state.read(|state| {
            let names = |id: &&VmId| {
                data.renames
                    .get(*id)
                    .into_iter()
                    .chain([*id])
                    .flat_map(|id| state.backup_series(id))
                    .collect()
            };
            (
                state.identity.map(|identity| identity.cluster),
                vms.iter().map(names).collect::<Vec<Vec<NameSpan>>>(),
            )
        });
        let listed = self.read_repository(tenant, name, &series.concat()).await;
        for (&id, series) in vms.iter().zip(&series) {
            let starts = if found.adopting.contains(id) { "may start" } else { "starts" };
            let all = match &listed {
                Ok(all) => all.iter().filter(|backup| backup.belongs_to(series)),
                Err(error) => {
                    found.doubt(id, &format!("it {starts} empty, and the repository {name} could not be checked for its backups: {}", status::first_line(error)));
                    continue;
                }
            };
            let Some(newest) = all.max_by_key(|backup| (backup.cluster == cluster, backup.taken)) else {
                continue;
            };
            let restore = restore_hint(
                id,
                &blixard_core::model::data::LastBackup::AgeMs(self.server.clock.wall().since(newest.taken)),
            );
            if newest.cluster == cluster {
                found.doubt(
                    id,
                    &format!("it {starts} empty, but has backups; to get that data back, {restore}"),
                );
            } else {
                data.foreign_backups.insert(id.clone(), newest.taken);
                found.withdraw_empty_starts(id);
                found.warn(id, &format!("it waits, because only another cluster has backups of it; {restore}, or `blixard volume choose {id} --empty`"));
            }
        }
    }

    /// A directory may exist on only one host, so each is asked for one. Fails if a host that could have backups does not say.
    async fn read_repository(
        &self,
        tenant: &TenantName,
        name: &RepositoryName,
        series: &[NameSpan],
    ) -> Result<Vec<ListedBackup>, Status> {
        let (repository, mut nodes) = self.server.state.read(|state| {
            let is_usable =
                |node: &NodeId| series.first().is_some_and(|span| state.data_host(&span.vm, *node).is_ok());
            (
                state.data.policy.repository(tenant, name).cloned(),
                state.hosts().filter(is_usable).collect::<Vec<_>>(),
            )
        });
        let repository = repository
            .filter(|_| !nodes.is_empty())
            .ok_or_else(|| Status::unavailable("no host can read it"))?;
        if repository.backend() != Backend::Directory {
            nodes.truncate(1);
        }
        let repository = &encode_repository(self.server.open_repository(tenant, repository).await?)?;
        let ask = |node| async move {
            let listed =
                async { backups::list(&mut self.hosts.data_of(node).await?, repository, series).await };
            tokio::time::timeout(LIST_TIMEOUT, listed)
                .await
                .unwrap_or_else(|_| Err(Status::unavailable("it does not answer")))
        };
        let answers: Vec<_> =
            futures_util::stream::iter(nodes).map(ask).buffer_unordered(HOSTS_AT_ONCE).collect().await;
        let all: Vec<ListedBackup> = answers.iter().flatten().flatten().cloned().collect();
        answers.into_iter().find(Result::is_err).filter(|_| all.is_empty()).unwrap_or(Ok(all))
    }
}
