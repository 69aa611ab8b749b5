//! The leader backs up the cluster's state and keys to the repository in `blixard.cluster.backup`.

use std::time::Duration;

use blixard_api::hint::hint_of;
use blixard_core::data::state::{Attempt, UpkeepTask};
use blixard_core::fencing::assignment::data::{History, Upload};
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, DataCommand};
use blixard_core::ports::copies::BackupQuery;
use blixard_core::schedule::backups::is_due;
use blixard_core::schedule::upkeep;
use blixard_core::time::UnixMillis;
use blixard_model::chain;
use blixard_server::Server;
use blixard_server::leader::duties::Duty;
use blixard_storage::Restic;
use tonic::Status;

use super::BackupApi;

/// restic's name for the series of backups. A VM's has a slash.
const HOST: &str = "cluster";
const FILE: &str = "blixard.backup";
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn duty(api: BackupApi, restic: Restic) -> Duty {
    Duty::new("cluster-backup", move |_| run(api.clone(), restic.clone()))
        .only_if(|state| state.data.policy.cluster.is_some())
}

async fn run(api: BackupApi, restic: Restic) -> Result<(), Status> {
    let server = &api.server;
    loop {
        let due = |state: &ClusterState| {
            state.data.policy.cluster.as_ref().is_some_and(|backup| {
                is_due(&backup.schedule, &state.data.cluster_backup, server.clock.wall())
            })
        };
        if server.state.read(due) {
            match back_up(&api, &restic).await {
                Ok((taken, retention_error)) => {
                    propose(server, DataCommand::EndClusterBackup(Ok(taken))).await?;
                    propose(server, DataCommand::EndClusterRetention(retention_error)).await?;
                }
                Err(reason) => {
                    tracing::warn!(reason, "the cluster's scheduled backup has failed");
                    propose(server, DataCommand::EndClusterBackup(Err(reason))).await?;
                }
            }
        }
        check_if_due(server, &restic).await?;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn check_if_due(server: &Server, restic: &Restic) -> Result<(), Status> {
    let at = server.clock.wall();
    let due = server.state.read(|state| {
        let (tenant, repository) = state.data.policy.cluster_repository()?;
        let backups = &state.data.cluster_backup;
        let status = state.data.upkeep.get(&repository.url);
        let is_due = backups.last.is_some() && upkeep::is_check_due(repository, status, backups.since, at);
        is_due.then(|| (tenant, repository.clone(), upkeep::next_part(repository, status)))
    });
    let Some((tenant, repository, part)) = due else { return Ok(()) };
    let query = BackupQuery::Check { part, parts: repository.check.parts };
    let access = server.open_repository(&tenant, repository).await?;
    let attempt = Attempt { at, error: restic.query(&access, &query).await.err().map(|error| chain(&error)) };
    let key = access.repository.url;
    propose(server, DataCommand::EndUpkeep { key, task: UpkeepTask::Check, attempt }).await
}

async fn propose(server: &Server, command: DataCommand) -> Result<(), Status> {
    let proposer = server.proposer();
    Ok(proposer.propose(proposer.fresh_request(), Command::Data(command)).await.map(drop)?)
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn reason(status: Status) -> String {
    hint_of(&status)
        .map_or_else(|| status.message().to_owned(), |hint| format!("{}; {hint}", status.message()))
}

/// Returns the backup's time, and the error of its retention.
async fn back_up(api: &BackupApi, restic: &Restic) -> Result<(UnixMillis, Option<String>), String> {
    let server = &api.server;
    let (taken, _, file) = api.make(Vec::new()).await.map_err(reason)?;
    let found = server.state.read(|state| {
        let ((tenant, repository), keep) =
            (state.data.policy.cluster_repository()?, state.data.policy.cluster.as_ref()?.keep);
        // A changed declaration may create the repository again.
        let upload = Upload {
            history: History::default(),
            limit_kib: repository.upload_kib_per_second,
            cluster: state.identity?.cluster,
            taken,
            keep,
            initializes: state.data.cluster_backup.last.is_none(),
        };
        Some((tenant, repository.clone(), upload))
    });
    let (tenant, repository, upload) = found.ok_or("the policy no longer has `backup`")?;
    let repository = server.open_repository(&tenant, repository).await.map_err(reason)?;
    let result = restic.back_up_secret(&repository, HOST, (FILE, &file), &upload).await;
    let result = result.map_err(|error| chain(&error))?;
    api.last_backup.record(server.state.read(|state| state.identity), taken);
    tracing::info!(warning = result.warning, "backed up the cluster");
    Ok((taken, result.warning))
}
