//! The leader has a host apply the retention of each repository, and check it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_convert::encode_repository;
use blixard_core::data::state::{Attempt, Repository, UpkeepTask};
use blixard_core::fencing::assignment::data::{History, Upload};
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, DataCommand};
use blixard_core::ports::copies::BackupQuery;
use blixard_core::schedule::upkeep::{self, UsedRepository};
use blixard_core::time::UnixMillis;
use blixard_model::{NodeId, TenantName};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::data::backups;
use crate::hosts::ConsoleAccess;
use crate::leader::duties::Duty;
use crate::{Server, status};

const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The delay after a host could not be asked.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const JOBS_AT_ONCE: usize = 4;

pub(crate) fn duty(hosts: Arc<dyn ConsoleAccess>) -> Duty {
    Duty::new("repositories", move |server| run(server, Arc::clone(&hosts)))
        .only_if(|state| !state.data.protected.is_empty())
}

async fn run(server: Server, hosts: Arc<dyn ConsoleAccess>) -> Result<(), Status> {
    let server = &server;
    let hosts = &*hosts;
    let mut running = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        let now = server.clock.wall();
        let due: Vec<_> = server
            .state
            .read(|state| upkeep::used(state).filter_map(|used| UpkeepJob::due(state, &used, now)).collect());
        for job in due {
            if running.len() < JOBS_AT_ONCE && busy.insert(job.repository.url.clone()) {
                running.push(async move {
                    if let Err(error) = job.run(server, hosts).await {
                        let reason = status::first_line(&error);
                        tracing::info!(url = job.repository.url, reason, "cannot maintain a repository yet");
                        sleep(RETRY_DELAY).await;
                    }
                    job.repository.url
                });
            }
        }
        tokio::select! {
            biased;
            Some(url) = running.next() => drop(busy.remove(&url)),
            () = sleep(SCAN_INTERVAL) => {}
        }
    }
}

/// One run of retention, or one check.
pub(crate) struct UpkeepJob {
    tenant: TenantName,
    repository: Repository,
    node: NodeId,
    at: UnixMillis,
    pub(crate) query: BackupQuery,
}

impl UpkeepJob {
    pub(crate) fn check(
        state: &ClusterState,
        tenant: &TenantName,
        repository: &Repository,
        node: NodeId,
        at: UnixMillis,
    ) -> Self {
        let part = upkeep::next_part(repository, state.data.upkeep.get(&upkeep::key_of(repository, node)));
        let query = BackupQuery::Check { part, parts: repository.check.parts };
        Self { tenant: tenant.clone(), repository: repository.clone(), node, at, query }
    }

    fn due(state: &ClusterState, used: &UsedRepository<'_>, now: UnixMillis) -> Option<Self> {
        let task = used.due(now)?;
        let check = Self::check(state, used.vm.tenant(), used.repository, used.host()?, now);
        if task == UpkeepTask::Check {
            return Some(check);
        }
        let vms = used.unretained(now).filter_map(|(vm, protected)| {
            let upload = Upload {
                cluster: state.identity?.cluster,
                taken: now,
                keep: protected.settings.backup.as_ref()?.keep,
                initializes: false,
                history: History { series: state.backup_series(vm), ..History::default() },
                limit_kib: used.repository.upload_kib_per_second,
            };
            Some((vm.clone(), upload))
        });
        Some(Self { query: BackupQuery::Expire(vms.collect()), ..check })
    }

    /// Records and returns the repository's error, if there is one. Fails if the host cannot be asked.
    pub(crate) async fn run(
        &self,
        server: &Server,
        hosts: &dyn ConsoleAccess,
    ) -> Result<Option<String>, Status> {
        let open = encode_repository(server.open_repository(&self.tenant, self.repository.clone()).await?)?;
        let key = upkeep::key_of(&self.repository, self.node);
        let task = if matches!(self.query, BackupQuery::Check { .. }) {
            UpkeepTask::Check
        } else {
            UpkeepTask::Retention
        };
        let error = match backups::query(&mut hosts.data_of(self.node).await?, &open, &self.query).await {
            Ok(_) => None,
            Err(error) => {
                // A backup may have begun meanwhile, and kept retention from its lock.
                let is_busy = |state: &ClusterState| {
                    upkeep::used(state).any(|used| used.key == key && !used.is_idle(server.clock.wall()))
                };
                if error.code() != Code::FailedPrecondition
                    || task == UpkeepTask::Retention && server.state.read(is_busy)
                {
                    return Err(error);
                }
                Some(error.message().to_owned())
            }
        };
        tracing::info!(url = self.repository.url, ?task, error, "maintained a repository");
        let attempt = Attempt { at: self.at, error: error.clone() };
        server.proposer().submit(Command::Data(DataCommand::EndUpkeep { key, task, attempt })).await?;
        Ok(error)
    }
}
