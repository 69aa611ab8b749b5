//! Looks in the repositories for the data of volumes that a deployment would start empty.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_convert::encode_repository;
use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::Backend;
use blixard_core::deploy::existing_backups::{self, Search};
use blixard_core::deploy::notes::Notes;
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::command::DeployData;
use blixard_core::ports::copies::BackupQuery;
use blixard_model::{NodeId, RepositoryName, VmId};
use futures_util::StreamExt as _;
use tonic::{Code, Status};

use super::Resolved;
use super::data::HOSTS_AT_ONCE;
use crate::data::backups;
use crate::status;

/// How long a deployment waits for one host to read a repository.
const LIST_TIMEOUT: Duration = Duration::from_secs(45);

impl Resolved {
    pub(super) async fn look_for_backups(
        &self,
        vms: &[ValidatedVm],
        data: &mut DeployData,
        found: &mut Notes,
    ) {
        let state = &self.server.state;
        let searches: BTreeMap<_, Search> =
            state.read(|state| existing_backups::searches(state, vms, data, found));
        for ((_, repository), search) in &searches {
            let Some(first) = search.vms.first() else { continue };
            let listed = self.read_repository(&first.vm.vm, repository, search.names()).await;
            let listed = listed.map_err(|error| status::first_line(&error));
            let now = self.server.clock.wall();
            state.read(|state| {
                search.report(state, listed.as_deref().map_err(String::as_str), now, data, found);
            });
        }
    }

    /// A directory may exist on only one host, so every host lists it. Fails if a host that could have backups does not respond.
    async fn read_repository(
        &self,
        vm: &VmId,
        name: &RepositoryName,
        names: BTreeSet<VmId>,
    ) -> Result<Vec<ListedBackup>, Status> {
        let tenant = vm.tenant();
        let store = &self.server.state;
        let repository = store.read(|state| state.data.policy.repository(tenant, name).cloned());
        let mut nodes: Vec<NodeId> =
            store.read(|state| state.hosts().filter(|node| state.data_host(vm, *node).is_ok()).collect());
        let unreadable = || Status::unavailable("no host can read it");
        let repository = repository.ok_or_else(unreadable)?;
        if nodes.is_empty() {
            return Err(unreadable());
        }
        if repository.backend() != Backend::Directory {
            nodes.truncate(1);
        }
        let repository = &encode_repository(self.server.open_repository(tenant, repository).await?)?;
        let query = &BackupQuery::List(names);
        let ask = |node| async move {
            let listed =
                async { backups::query(&mut self.hosts.data_of(node).await?, repository, query).await };
            tokio::time::timeout(LIST_TIMEOUT, listed)
                .await
                .unwrap_or_else(|_| Err(Status::unavailable("it does not answer")))
        };
        let answers = futures_util::stream::iter(nodes).map(ask).buffer_unordered(HOSTS_AT_ONCE);
        combine(answers.collect().await)
    }
}

/// The backups of all hosts. Only some hosts may have a directory's parent, but any other failure may hide a VM's backups.
fn combine(answers: Vec<Result<Vec<ListedBackup>, Status>>) -> Result<Vec<ListedBackup>, Status> {
    let is_found = answers.iter().any(Result::is_ok);
    let mut backups = Vec::new();
    for answer in answers {
        match answer {
            Ok(listed) => backups.extend(listed),
            Err(error) if is_found && error.code() == Code::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(backups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_on_one_host_do_not_hide_the_failure_of_another() {
        let listed = || Ok(vec![ListedBackup::default()]);
        assert!(combine(vec![listed(), Err(Status::unavailable(""))]).is_err());
        assert!(combine(vec![Err(Status::not_found(""))]).is_err());
        assert_eq!(combine(vec![listed(), Err(Status::not_found(""))]).unwrap().len(), 1);
    }
}
