//! Decides which repositories may have the data of volumes that would start empty, and what their backups mean for a deployment.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{RepositoryName, TenantName, VmId, VolumeName};

use super::notes::Notes;
use super::validate::ValidatedVm;
use crate::data::backups::ListedBackup;
use crate::data::state::{LastBackup, NameSpan, StoredBackup};
use crate::model::ClusterState;
use crate::model::command::DeployData;
use crate::time::UnixMillis;
use crate::vm::state::pending::{backup_note, restore_command};

/// What to look for in one repository.
pub struct Search<'a> {
    repository: RepositoryName,
    pub vms: Vec<Wanted<'a>>,
    /// All VMs of the deployment.
    deployed: &'a [ValidatedVm],
    /// Whether the tenant has no backup from this cluster yet, as after the loss of another. Only that cluster knew its renames.
    is_new_cluster: bool,
}

pub struct Wanted<'a> {
    pub vm: &'a ValidatedVm,
    series: Vec<NameSpan>,
    /// The volumes that start empty, if the VM has others.
    added: Option<Vec<VolumeName>>,
}

/// A VM without `backup` may have backups in any repository of its tenant: by hand, or from when that was the only one.
pub fn searches<'a>(
    state: &ClusterState,
    vms: &'a [ValidatedVm],
    data: &DeployData,
    found: &Notes,
) -> BTreeMap<(&'a TenantName, RepositoryName), Search<'a>> {
    let mut searches = BTreeMap::new();
    for validated @ ValidatedVm { vm, definition, .. } in vms {
        let former = data.renames.get(vm);
        let empty: Vec<_> =
            found.empty.iter().filter(|volume| volume.vm == *vm).map(|volume| volume.name.clone()).collect();
        let has_volumes = state.volumes.contains_key(former.unwrap_or(vm));
        if empty.is_empty() && (has_volumes || !found.adopting.contains(vm)) {
            continue;
        }
        let repositories: Vec<&RepositoryName> = match &definition.backup {
            Some(backup) if backup.start_empty => continue,
            Some(backup) => vec![&backup.to],
            None => {
                state.data.policy.repositories.get(vm.tenant()).into_iter().flat_map(BTreeMap::keys).collect()
            }
        };
        for repository in repositories {
            let search = searches.entry((vm.tenant(), repository.clone())).or_insert_with(|| Search {
                repository: repository.clone(),
                vms: Vec::new(),
                deployed: vms,
                is_new_cluster: !has_backups(state, vm.tenant()),
            });
            let series = former.into_iter().chain([vm]).flat_map(|id| state.backup_series(id)).collect();
            search.vms.push(Wanted { vm: validated, series, added: has_volumes.then(|| empty.clone()) });
        }
    }
    searches
}

/// The VMs that start empty although their flake declares a repository that the cluster does not know yet, each with its
/// refusal. `declared` has the tenants of the flake's repositories.
pub fn unapplied_repositories<'a>(
    state: &ClusterState,
    vms: &'a [ValidatedVm],
    declared: &[String],
    found: &Notes,
) -> Vec<(&'a VmId, String)> {
    let is_unapplied = |tenant: &TenantName| {
        declared.iter().any(|name| name == tenant.as_str())
            && state.data.policy.repositories.get(tenant).is_none_or(BTreeMap::is_empty)
    };
    let is_unchecked = |ValidatedVm { vm, definition, .. }: &&ValidatedVm| {
        definition.auto_backup
            && is_unapplied(vm.tenant())
            && found.empty.iter().any(|volume| volume.vm == *vm)
    };
    let text = "it starts empty, and the flake's repository could not be checked for its backups; run `blixard cluster apply` first";
    vms.iter().filter(is_unchecked).map(|vm| (&vm.vm, text.to_owned())).collect()
}

fn has_backups(state: &ClusterState, tenant: &TenantName) -> bool {
    let mut protected = state.data.protected.iter();
    protected.any(|(vm, protected)| vm.tenant() == tenant && protected.backups.last.is_some())
}

impl Search<'_> {
    /// The names whose backups must be listed. Empty for all names.
    pub fn names(&self) -> BTreeSet<VmId> {
        if self.is_new_cluster {
            return BTreeSet::new();
        }
        self.vms.iter().flat_map(|wanted| &wanted.series).map(|span| span.vm.clone()).collect()
    }

    /// Refuses or holds each VM that would start without its data.
    pub fn report(
        &self,
        state: &ClusterState,
        listed: Result<&[ListedBackup], &str>,
        now: UnixMillis,
        data: &mut DeployData,
        found: &mut Notes,
    ) {
        let cluster = state.identity.map(|identity| identity.cluster);
        let repository = &self.repository;
        let unclaimed = listed.ok().and_then(|listed| self.unclaimed(state, listed, data));
        for Wanted { vm: ValidatedVm { vm: id, definition, .. }, series, added } in &self.vms {
            let starts = if found.adopting.contains(id) { "may start" } else { "starts" };
            let listed = match listed {
                Ok(listed) => listed
                    .iter()
                    .filter(|backup| StoredBackup::is_id(&backup.id) && backup.belongs_to(series)),
                Err(_) if definition.backup.is_none() && !definition.auto_backup => continue,
                Err(error) => {
                    let subject = if added.is_some() { "a volume" } else { "it" };
                    found.require_consent(id, &format!("{subject} {starts} empty, and the repository {repository} could not be checked for its backups: {error}"));
                    continue;
                }
            };
            let order = |backup: &&ListedBackup| (backup.cluster == cluster, backup.taken);
            let restore = |backup: &ListedBackup, argument: &str| {
                let age = LastBackup::AgeMs(now.since(backup.taken));
                let flag = if definition.backup.is_none() {
                    format!(" --repository {repository}")
                } else {
                    String::new()
                };
                format!("run `{}{argument}{flag}` ({})", restore_command(id, &age), backup_note(&age))
            };
            if let Some(added) = added {
                for name in added {
                    let with_volume = listed.clone().filter(|backup| backup.identities.contains_key(name));
                    let Some(newest) = with_volume.max_by_key(order) else { continue };
                    let restore = restore(newest, &format!(" {:.8}", newest.id));
                    found.require_consent(id, &format!("volume {name} starts empty, but has backups; to return all volumes to the last of them, deploy, and then {restore}"));
                }
                continue;
            }
            match (listed.max_by_key(order), unclaimed) {
                (Some(newest), _) if newest.cluster == cluster => {
                    let restore = restore(newest, "");
                    found.require_consent(
                        id,
                        &format!("it {starts} empty, but has backups; to get that data back, {restore}"),
                    );
                }
                (Some(newest), _) => {
                    data.foreign_backups.insert(id.clone(), newest.taken);
                    found.withdraw_empty_starts(id);
                    found.warn(id, &format!("it waits, because only another cluster has backups of it; {}, or `blixard volume choose {id} --empty`", restore(newest, "")));
                }
                (None, Some(former)) => {
                    found.require_consent(id, &format!("it {starts} empty, while the repository {repository} has another cluster's backups of {former}, which is not deployed; if it is that VM, set `renamedFrom = \"{}\"`", former.name()));
                }
                (None, None) => {}
            }
        }
    }

    /// The VM with the newest backup from another cluster whose data no VM of this cluster or this deployment has.
    fn unclaimed<'a>(
        &self,
        state: &ClusterState,
        listed: &'a [ListedBackup],
        data: &DeployData,
    ) -> Option<&'a VmId> {
        let tenant = self.vms.first()?.vm.vm.tenant();
        let cluster = state.identity.map(|identity| identity.cluster);
        let deployed: BTreeSet<_> =
            self.deployed.iter().map(|vm| &vm.vm).chain(data.renames.values()).collect();
        let is_known = |vm: &VmId| {
            deployed.contains(vm)
                || state.vms.contains_key(vm)
                || state.has_data(vm)
                || state.renamed_to(vm).is_some()
        };
        let (claimed, others): (Vec<_>, Vec<_>) = listed
            .iter()
            .partition(|backup| backup.cluster == cluster || backup.vm.as_ref().is_some_and(is_known));
        let claimed: BTreeSet<_> = claimed.into_iter().flat_map(ListedBackup::data).collect();
        let others = others.into_iter().filter(|backup| backup.data().is_disjoint(&claimed));
        let named = others.filter_map(|backup| Some((backup.taken, backup.vm.as_ref()?)));
        named.filter(|(_, vm)| vm.tenant() == tenant).max().map(|(_, vm)| vm)
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::definition::VolumeKind;
    use blixard_model::{ClusterId, Definition};

    use super::*;
    use crate::deploy::notes;
    use crate::deploy::tests::validated;
    use crate::fixture::{Cluster, policy, spec, vm, volume};

    /// The refusals for a new VM `docs`, whose repository has a backup of `owner` from another cluster.
    fn refusals(owner: &str) -> Vec<String> {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.ok(policy(
            r#"{"backupRepositories":{"default":{"main":{"url":"/srv/main","secret":"restic"}}}}"#,
        ));
        cluster.deploy("web", "a", spec(64));
        let with_volume = Definition { disks: vec![volume("data", 8, VolumeKind::Local)], ..spec(64) };
        let vms = [validated("docs", "b", with_volume)];
        let listed = [ListedBackup {
            id: "0123abcd".repeat(8),
            taken: UnixMillis(1),
            vm: Some(vm(owner)),
            cluster: Some(ClusterId([9; 16])),
            ..ListedBackup::default()
        }];
        let mut data = DeployData::default();
        let mut found = notes::of(&cluster.state, &vms, &data, &BTreeSet::new());
        for search in searches(&cluster.state, &vms, &data, &found).values() {
            search.report(&cluster.state, Ok(&listed), cluster.at, &mut data, &mut found);
        }
        found.empty_starts
    }

    #[test]
    fn unclaimed_backup_of_another_cluster_may_be_a_renamed_vms() {
        let refused = refusals("wiki").concat();
        assert!(refused.contains("set `renamedFrom = \"wiki\"`"), "{refused}");
        assert_eq!([refusals("web"), refusals("shop/wiki")].concat(), [""; 0]);
    }
}
