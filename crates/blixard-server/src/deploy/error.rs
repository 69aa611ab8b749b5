//! Why a deployment was not committed.

use blixard_core::cluster::rules::upgrade::NeedsUpgrade;
use blixard_core::deploy::declaring_host::OtherHostsGuest;
use blixard_core::deploy::older_commit::OlderCommit;
use blixard_core::deploy::uncovered_shares::UncoveredShare;
use blixard_core::deploy::validate::ValidationError;
use blixard_core::host::unit::RUN_PROGRAM;
use blixard_core::model::rejection::{Rejection, SecretRejection};
use blixard_core::ports::consensus::LinearizeError;
use blixard_core::ports::git::LockError;
use blixard_core::ports::nix::{
    BuildError, ClosureError, EvaluateError, NixCommandError, ProgramError, RootError, group_vm_errors,
};
use blixard_core::schedule::cron::ScheduleError;
use blixard_model::{Sha256Hash, StorePath, VmId};

use super::size::VMS_MAX;
use crate::proposer::ProposeFailure;

/// The failure of a stage. The deployment may be in the log only after `Propose`, `Root` or `Internal`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeployError {
    #[error("this node is not a builder")]
    NotABuilder,
    #[error("the {what} {path} is not in the builder's store")]
    NotUploaded { what: &'static str, path: StorePath },
    #[error("source {path} has hash {found} on the builder, but was locked with {locked}")]
    SourceHash { path: StorePath, found: Sha256Hash, locked: Sha256Hash },
    #[error(transparent)]
    Evaluate(#[from] EvaluateError),
    #[error("cannot use the flake: {}", blixard_model::chain(.0))]
    Lock(LockError),
    #[error("the flake's `microvms` is empty")]
    NoVms,
    #[error("{}", describe(.0))]
    Invalid(Vec<ValidationError>),
    #[error("the deployment has {0} VMs, counting each replica; the limit is {VMS_MAX}")]
    TooManyVms(usize),
    #[error("the definitions of {vms} VMs take {size} bytes in the Raft log, and the limit is {limit}")]
    TooLarge { vms: usize, size: usize, limit: usize },
    /// Has every VM that the requester may not deploy.
    #[error("the role deployer is missing in the tenant of a VM")]
    NotDeployer(Vec<VmId>),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Unsupported(#[from] NeedsUpgrade),
    #[error("VM {0}")]
    Schedule(VmId, #[source] ScheduleError),
    /// Has each missing secret, with the first VM that needs it.
    #[error("{} secrets do not exist", .0.len())]
    MissingSecrets(Vec<SecretRejection>),
    #[error("VM {vm}: no host shares {directory}, the source of the share {tag}: it is inside the Nix store")]
    StoreShare { vm: VmId, tag: String, directory: String },
    #[error(transparent)]
    OtherHostsGuest(#[from] OtherHostsGuest),
    #[error(transparent)]
    OlderCommit(#[from] OlderCommit),
    #[error("{}", crate::status::listed(.0.iter()).join("\n"))]
    StartsEmpty(Vec<String>),
    #[error(transparent)]
    UncoveredShare(#[from] UncoveredShare),
    #[error(
        "no secret is generated for VM {vm}, because node {node} does not say whether it has data for that VM"
    )]
    UncheckedHost { vm: VmId, node: String },
    #[error(transparent)]
    Build(#[from] BuildError),
    #[error("VM {vm}: {out}/{RUN_PROGRAM}: {problem}")]
    Runner { vm: VmId, out: StorePath, problem: ProgramError },
    #[error(transparent)]
    Closure(#[from] ClosureError),
    #[error("plan {0} is stale: the flake, the arguments or one of its VMs has changed")]
    StalePlan(String),
    #[error("VM {0} cannot be rehearsed, because the deployment renames its data")]
    RehearsesRename(VmId),
    #[error("cannot generate a secret: {}", .0.message())]
    ClusterKey(tonic::Status),
    #[error(transparent)]
    Propose(#[from] ProposeFailure),
    #[error("the request ID was already used by another call")]
    RequestReused,
    #[error(transparent)]
    Linearize(#[from] LinearizeError),
    #[error(transparent)]
    Nix(#[from] NixCommandError),
    #[error(transparent)]
    Root(#[from] RootError),
    #[error("{0}")]
    Internal(String),
}

fn describe(problems: &[ValidationError]) -> String {
    group_vm_errors(problems.iter().map(|error| {
        // A validation error is displayed as `ATTRIBUTE: PROBLEM`.
        let problem = error.problem.to_string();
        let whole = error.to_string();
        (whole.strip_suffix(&format!(": {problem}")).unwrap_or(&error.attribute).to_owned(), problem)
    }))
}
