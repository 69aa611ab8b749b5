//! The pipeline that turns a locked flake into a deployment in the replicated state.
//!
//! ```text
//! Order ─ resolve ─▶ Resolved ─ evaluate ─▶ Evaluated ─ build ─▶ Built ─ commit ─▶ Committed
//! ```
//! Nothing but generated secrets is stored before the commit, and dropping the future cancels the work until then. Afterwards the leader rolls
//! the deployment out. The pipeline needs no gRPC call: its client passes an [`DeployOrder`] and an [`Observer`].

mod build;
mod cache;
mod checks;
mod commit;
mod data;
mod define;
mod early_build;
mod error;
mod evaluate;
mod existing_backups;
pub(crate) mod failure;
mod host_paths;
pub(crate) mod prune;
mod rehearse;
mod secrets;
pub(crate) mod service;
mod size;
pub(crate) mod stale;
pub(crate) mod status;
mod to_status;
mod trace;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::access::state::Grants;
use blixard_core::deploy::generated_secrets::NewSecrets;
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::command::{
    AutomationCommand, Command, DeployRollout, DeployedVm, GitopsReport, GitopsRound, Note, TakeOver,
};
use blixard_core::model::{FlakeIdentity, NamedFlake, Principal, SourceId};
use blixard_core::ports::nix::{LockedSource, NixProgress, ProgressSink, Selection};
use blixard_core::store::gc_roots::upload_root;
use blixard_model::{DeploymentId, RequestId, UploadId, VmId};

use self::failure::Log;
use self::trace::Stage;
use crate::hosts::ConsoleAccess;
use crate::roots::{BuildsInFlight, UploadGuard};
use crate::{Builder, Server};

pub(crate) use self::build::Built;
pub(crate) use self::commit::Committed;
pub(crate) use self::error::DeployError;
pub(crate) use self::evaluate::Evaluated;
pub(crate) use self::to_status::to_status;

/// What to deploy, and for whom.
#[expect(clippy::struct_excessive_bools, reason = "each is an independent option")]
pub(crate) struct DeployOrder {
    /// Also the ID of the deployment, which makes a retry idempotent.
    pub(crate) request: RequestId,
    pub(crate) by: Option<Principal>,
    pub(crate) grants: Grants,
    pub(crate) location: SourceId,
    pub(crate) source: LockedSource,
    pub(crate) selection: Selection,
    pub(crate) take_over: TakeOver,
    /// Whether the flake's commit may be older than the deployed one.
    pub(crate) allows_older: bool,
    /// Whether volumes may start empty although their data may exist.
    pub(crate) starts_empty: bool,
    /// Whether to delete the VMs that the flake no longer defines.
    pub(crate) prune: bool,
    pub(crate) show_trace: bool,
    /// Whether earlier evaluations may be reused.
    pub(crate) uses_cache: bool,
    /// Whether the client stops before the commit. A preview is not traced.
    pub(crate) is_preview: bool,
    /// Whether VMs with the strategy `switch` restart.
    pub(crate) restarts: bool,
    /// The attempt of the repository that the source comes from. Nothing has locked such a flake.
    pub(crate) gitops: Option<GitopsRound>,
}

impl DeployOrder {
    /// The commit of the source, which may have uncommitted changes.
    fn commit(&self) -> Option<String> {
        self.source.rev.clone().or_else(|| self.source.git.as_ref()?.dirty_rev.clone())
    }
}

/// A step of a deployment that its client may show.
pub(crate) enum DeployProgress {
    Evaluating,
    /// The evaluation's result was in the cache.
    Cached,
    Building {
        runners: usize,
    },
    Message(String),
    Committed(Committed),
    /// The failure that follows is recorded under this number. With `has_more`, its log has more than the error.
    Failed {
        build: u64,
        has_more: bool,
    },
}

/// The client of a deployment.
#[async_trait]
pub(crate) trait Observer: Send + Sync + 'static {
    /// The deployment waits for this.
    async fn progress(&self, progress: DeployProgress);

    /// Must not block, and may drop the message.
    fn nix_progress(&self, progress: NixProgress);

    /// Names the VMs that the deployment defines or prunes, before the roles are checked.
    fn affects(&self, _vms: &BTreeSet<VmId>) {}

    /// The log has accepted the deployment. This is called even if the pipeline was dropped meanwhile.
    fn accepted(&self) {}
}

/// An order whose source is on this builder, and whose inputs are protected from garbage collection.
pub(crate) struct Resolved {
    server: Server,
    builder: Builder,
    builds: BuildsInFlight,
    pub(crate) hosts: Arc<dyn ConsoleAccess>,
    pub(crate) order: DeployOrder,
    observer: Arc<dyn Observer>,
    log: Arc<Log>,
    _input_roots: Option<UploadGuard>,
}

/// What an evaluation has found out about a flake as a whole.
#[derive(Clone)]
pub(crate) struct Flake {
    location: SourceId,
    named: Option<NamedFlake>,
    pub(crate) rollout: DeployRollout,
    /// The selected VMs, with each replica.
    vms: BTreeSet<VmId>,
    /// The names in the flake's `nixosConfigurations`, if known. A VM that was deployed from there by name is still
    /// defined, although the flake does not list it for deployment.
    configurations: Option<Vec<String>>,
    /// The names of all its VMs and configurations, if only some are selected and the others are known.
    defined: Option<Vec<String>>,
    /// The tenants for which it declares a backup repository.
    repository_tenants: Vec<String>,
    /// The valid parts of the VMs, with each group once.
    declared: Vec<ValidatedVm>,
    /// What the deployment means for data, guards and other tenants, and the keys that it ignores.
    pub(crate) warnings: Vec<Note>,
    /// They are created just before the commit.
    new_secrets: NewSecrets,
}

impl Flake {
    pub(crate) fn identity(&self) -> FlakeIdentity<'_> {
        FlakeIdentity { source: &self.location, named: self.named.as_ref() }
    }
}

/// Adds a GC root for each locked input of the flake, including those that are not fetched yet.
pub(crate) async fn resolve(
    server: &Server,
    builds: &BuildsInFlight,
    hosts: &Arc<dyn ConsoleAccess>,
    order: DeployOrder,
    observer: Arc<dyn Observer>,
) -> Result<Resolved, DeployError> {
    let builder = server.builder.clone().ok_or(DeployError::NotABuilder)?;
    let paths = builder.evaluator.input_paths(&order.source);
    let mut input_roots = None;
    if !paths.is_empty() {
        let id = UploadId(server.entropy.id());
        input_roots = Some(builds.begin_upload(id));
        let roots = paths.into_iter().map(|path| (upload_root(id, &path), path)).collect();
        builder.store.reserve_roots(roots).await?;
    }
    Ok(Resolved {
        server: server.clone(),
        builder,
        builds: builds.clone(),
        hosts: Arc::clone(hosts),
        order,
        observer,
        log: Arc::default(),
        _input_roots: input_roots,
    })
}

impl Resolved {
    /// Runs the remaining stages, and returns the deployed VMs. With `plan`, the result must match the plan of that ID.
    pub(crate) async fn deploy(self, plan: Option<&str>) -> Result<Vec<DeployedVm>, DeployError> {
        let root = Stage::root(&self.order);
        let stale = self.stale_evaluations();
        let prepared = async {
            self.server.consensus.linearize().await?;
            let base_revision = self.server.state.read(|state| state.applied.revision());
            let building = async { Ok(self.build(DeploymentId(self.order.request.0)).await) };
            // A wrong lock file explains any other error, so its check has the last word.
            let built = tokio::try_join!(self.check_lock(), building)?.1?;
            self.server.wait_for_surplus_replicas(&built.flake.vms).await;
            if let Some(plan) = plan {
                self.check_plan(&built, plan).await?;
            }
            for warning in self.switch_warnings(&built).await {
                self.observer.progress(DeployProgress::Message(warning.to_string())).await;
            }
            self.create_secrets(&built.flake.new_secrets).await?;
            Ok((built, base_revision))
        };
        let (built, base_revision) = match root.check(prepared.await) {
            Ok(prepared) => prepared,
            Err(error) => {
                self.record_failure(&error).await;
                return Err(error);
            }
        };

        let Built { vms, flake, .. } = &built;
        if let Some(round) = self.order.gitops.clone()
            && self.server.state.read(|state| state.only_undoes_scaling(&round.name, vms, &flake.rollout))
        {
            let report = AutomationCommand::Report { round, report: GitopsReport::Unchanged };
            self.server.proposer().submit(Command::Automation(report)).await?;
            return Ok(Vec::new());
        }
        let this = Arc::new(self);
        let detached = Arc::clone(&this);
        let commit = async move {
            let stage = Stage::begin(&detached.order, "commit");
            let committed = root.check(stage.end(detached.commit(built, base_revision).await))?;
            root.end_with_record(committed.number, Arc::clone(&detached.server.state), &detached.builds);
            Ok::<_, DeployError>(committed)
        };
        // The log may accept the deployment even if the client leaves, so this stage must not be cancelled.
        let committed = this.builds.run_detached(commit).await;
        let committed = committed
            .map_err(|_| DeployError::Internal("the deployment task ended unexpectedly".into()))??;
        let vms = committed.vms.clone();
        this.observer.progress(DeployProgress::Committed(committed)).await;
        this.resolve_stale_evaluations(stale).await;
        Ok(vms)
    }

    async fn check_lock(&self) -> Result<(), DeployError> {
        if self.order.gitops.is_none() {
            return Ok(());
        }
        self.builder.git.check_lock(&self.order.source).await.map_err(DeployError::Lock)
    }

    fn nix_progress(&self) -> ProgressSink {
        let observer = Arc::clone(&self.observer);
        let log = Arc::clone(&self.log);
        Arc::new(move |progress| {
            log.add(&progress);
            observer.nix_progress(progress);
        })
    }
}

#[cfg(test)]
mod tests;
