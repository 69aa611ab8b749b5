//! Runs one deployment, from a locked flake to healthy VMs.
//!
//! ```text
//! prepare: cache hit, or check source → evaluate; validate → check the policy → build → add GC roots → list closures
//! propose: one command with closure references and specs
//! follow:  placing → starting → checking → healthy, reported until every VM reaches a final stage
//! ```
//! Nothing changes before `propose`, and a disconnecting caller cancels the deployment. After that, the deployment is
//! in the replicated state and continues without the caller.

mod access;
mod define;
mod diff;
mod dry_run;
mod early_build;
mod eval_cache;
mod evaluate;
mod follow;
mod older_commit;
mod plan;
mod prepare;
mod prune;
mod secrets;
mod size;
mod trace;
mod unresponsive_hosts;

use std::sync::Arc;

use blixard_core::model::command::{Command, Deploy, DeployRollout, DeployedVm, Outcome, TakeOver};
use blixard_core::model::signature::{BuilderSignature, statement};
use blixard_core::model::{FlakeIdentity, NamedFlake, Principal, SourceId};
use blixard_core::ports::nix::{LockedSource, NixProgress, ProgressSink, Selection};
use blixard_core::rules::volumes::OversizedVolume;
use blixard_proto::v1::{DeployEvent, UnlistedVm, deploy_event};
use blixard_types::{DeploymentId, RequestId, Revision, VmId};
use tokio::sync::mpsc;
use tonic::Status;

pub(crate) use self::access::redact;
use self::define::Defined;
pub(crate) use self::diff::diff;
pub(crate) use self::follow::follow;
pub(crate) use self::prepare::builder;
use self::prepare::{Prepared, prepare};
use self::prune::Listed;
use self::trace::Stage;
use crate::gate::Caller;
use crate::roots::{BuildGuard, BuildsInFlight};
use crate::{Server, status};

/// A validated deployment request.
#[derive(Clone)]
pub(crate) struct DeployOrder {
    pub(crate) request: RequestId,
    pub(crate) by: Option<Principal>,
    pub(crate) caller: Caller,
    pub(crate) id: SourceId,
    /// The flake's name and commit. Unknown until the flake has been evaluated.
    pub(crate) named: Option<NamedFlake>,
    pub(crate) source: LockedSource,
    pub(crate) selection: Selection,
    pub(crate) take_over: TakeOver,
    pub(crate) effect: Effect,
    pub(crate) unlisted: Unlisted,
    pub(crate) show_trace: bool,
    /// The flake's rollout settings. The defaults until the flake has been evaluated.
    pub(crate) rollout: DeployRollout,
}

impl DeployOrder {
    fn flake(&self) -> FlakeIdentity<'_> {
        FlakeIdentity { source: &self.id, named: self.named.as_ref() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    Real,
    /// A real deployment that must match the plan with this ID.
    ApplyPlan(String),
    DryRun,
    /// A dry run that also builds the VMs and compares their closures.
    Plan,
}

/// What a deployment does with deployed VMs that the flake no longer defines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unlisted {
    Keep,
    Remove,
}

/// The channel that sends a deployment's progress events to the caller. It closes when the caller disconnects.
pub(crate) type Events = mpsc::Sender<DeployEvent>;

/// Runs a deployment to completion.
pub(crate) async fn run(
    server: &Server,
    builds: &BuildsInFlight,
    mut order: DeployOrder,
    events: &Events,
) -> Result<(), Status> {
    if matches!(order.effect, Effect::DryRun | Effect::Plan) {
        order.caller.only_reads();
    }
    let _input_roots = prepare::root_inputs(server, builds, &order).await?;
    match order.effect {
        Effect::DryRun => return dry_run::run(server, order, events).await,
        Effect::Plan => return plan::run(server, builds, order, events).await,
        Effect::Real | Effect::ApplyPlan(_) => {}
    }
    // The request ID doubles as the deployment ID, which makes a retried call idempotent.
    let deployment = DeploymentId(order.request.0);
    let guard = builds.begin(deployment);
    let root = Stage::root(&order);
    root.check(server.linearize().await)?;
    let base_revision = server.state_store.read(|state| state.applied.revision());
    let Prepared { defined, configurations, memory } =
        root.check(prepare(server, deployment, &mut order, events).await)?;
    if let Effect::ApplyPlan(id) = &order.effect {
        root.check(plan::check(server, &order, &defined.vms, configurations.clone(), id).await)?;
    }
    let commit = Stage::begin(&order, "commit");
    let proposal = accept(server.clone(), guard, order, base_revision, Built { defined, configurations });
    let (state_store, tasks) = (Arc::clone(&server.state_store), builds.clone());
    let deployed = async move {
        let accepted = root.check(commit.end(proposal.await));
        accepted.inspect(|accepted| root.end_with_record(accepted.number, state_store, &tasks))
    };
    // Run the proposal in a background task: the deployment may be committed even if the caller disconnects, so it must
    // not be cancelled.
    let deployed = builds.run_detached(deployed).await;
    let Accepted { deployed, number, unlisted } =
        deployed.map_err(|_| Status::internal("the deployment task ended unexpectedly"))??;
    let mut accepted = blixard_proto::accepted(deployment, &deployed);
    if let Some(deploy_event::Event::Accepted(accepted)) = &mut accepted.event {
        accepted.number = number;
    }
    send(events, accepted).await;
    report_kept_sizes(events, oversized_volumes(server, &deployed)).await;
    prune::emit(events, unlisted).await;
    if let Some(memory) = memory {
        eval_cache::remember(server, memory).await;
    }
    follow(server, &deployed, events).await
}

/// The result of evaluating and building a flake.
struct Built {
    defined: Defined,
    configurations: Option<Vec<String>>,
}

/// A deployment that is in the replicated state.
struct Accepted {
    deployed: Vec<DeployedVm>,
    /// The number of its record, or 0 if it has none.
    number: u64,
    unlisted: Vec<UnlistedVm>,
}

/// Proposes the built VMs to the Raft log. The GC roots of their builds are kept until the proposal's outcome is known.
async fn accept(
    server: Server,
    guard: BuildGuard,
    order: DeployOrder,
    base_revision: Revision,
    Built { defined, configurations }: Built,
) -> Result<Accepted, Status> {
    let (deployment, take_over) = (DeploymentId(order.request.0), order.take_over);
    let (vms, roots) = defined.into_parts();
    let builder = server.builder.as_ref().map(|builder| BuilderSignature {
        node: server.node,
        signature: builder.signer.sign(&statement(deployment, &vms)),
    });
    let source = order.id.clone();
    let proposed: Vec<VmId> = vms.iter().map(|one| one.vm.clone()).collect();
    let command = Command::Deploy(Deploy {
        deployment,
        source,
        named: order.named.clone(),
        take_over,
        vms,
        builder,
        base_revision: Some(base_revision),
        rollout: order.rollout.clone(),
    });
    let (revision, deployed) = match server.proposer().by(order.by).propose(order.request, command).await {
        Ok(outcome) => own_outcome(outcome, &proposed)?,
        Err(failure) => {
            if failure.may_be_applied() {
                guard.linger(Arc::clone(&server.consensus));
            }
            return Err(status::propose(&failure));
        }
    };
    order.caller.committed();
    roots.settle(&server, deployment, &deployed).await?;
    let listed = Listed { vms: deployed.iter().map(|one| one.vm.clone()).collect(), configurations };
    let record = server.state_store.read(|state| {
        let (&number, record) =
            state.rollouts.deployments.iter().rev().find(|(_, one)| one.revision == revision)?;
        let is_deferred = |id| state.vms.get(id).is_some_and(blixard_core::model::Vm::is_retiring);
        let removed = record.removed.iter().map(|id| prune::scaled_away(id, is_deferred(id)));
        Some((number, removed.collect::<Vec<_>>()))
    });
    let (number, mut unlisted) = record.unwrap_or_default();
    unlisted.extend(prune::run(&server, &order, &listed, base_revision).await);
    Ok(Accepted { deployed, number, unlisted })
}

/// A reused request ID returns the outcome of the earlier call. If that call deployed other VMs, the caller's roles were
/// not checked for their tenants, so they must not be followed or used to prune.
fn own_outcome(outcome: Outcome, proposed: &[VmId]) -> Result<(Revision, Vec<DeployedVm>), Status> {
    match outcome {
        Outcome::Deployed { revision, vms } if vms.iter().map(|one| &one.vm).eq(proposed) => {
            Ok((revision, vms))
        }
        _ => Err(Status::already_exists("the request ID was already used by another call")),
    }
}

fn oversized_volumes(server: &Server, deployed: &[DeployedVm]) -> Vec<OversizedVolume> {
    server.state_store.read(|state| {
        let kept = |one: &DeployedVm| {
            let spec = state.target_spec(state.vms.get(&one.vm)?)?;
            Some(state.oversized_volumes(&one.vm, spec))
        };
        deployed.iter().filter_map(kept).flatten().collect()
    })
}

/// Tells the caller about volumes that are larger than the flake specifies, for example after a size increase was
/// reverted. Such volumes are not shrunk.
async fn report_kept_sizes(events: &Events, kept: Vec<OversizedVolume>) {
    for one in kept {
        let message = deploy_event::Message { text: one.to_string() };
        emit(events, deploy_event::Event::Message(message)).await;
    }
}

/// Sends a deployment progress event to the caller. A disconnected caller is not an error: dropping the call cancels
/// the work.
async fn send(events: &Events, event: DeployEvent) {
    let _ = events.send(event).await;
}

async fn emit(events: &Events, event: deploy_event::Event) {
    send(events, DeployEvent { event: Some(event) }).await;
}

/// Returns a callback that forwards Nix's progress to the deployment's caller. A slow caller may miss log lines, but
/// never results.
fn sink(events: &Events) -> ProgressSink {
    use deploy_event::{BuildLog, BuildStarted, Building, Event, Fetching, Message};
    let events = events.clone();
    std::sync::Arc::new(move |progress| {
        let event = match progress {
            NixProgress::Builds { done, expected } => Event::Building(Building { done, expected }),
            NixProgress::BuildStarted { drv } => Event::BuildStarted(BuildStarted { drv }),
            NixProgress::BuildLog { drv, line } => Event::BuildLog(BuildLog { drv, line }),
            NixProgress::Fetching { inputs } => Event::Fetching(Fetching { inputs }),
            NixProgress::Message { text } => Event::Message(Message { text }),
        };
        let _ = events.try_send(DeployEvent { event: Some(event) });
    })
}

#[cfg(test)]
mod tests {
    use blixard_core::model::command::VmChange;
    use blixard_types::GenerationNumber;

    use super::*;

    #[test]
    fn outcome_of_another_deployment_is_rejected() {
        let [own, other]: [VmId; 2] = ["shop/web", "blog/web"].map(|name| name.parse().unwrap());
        let vms =
            vec![DeployedVm { vm: own.clone(), generation: GenerationNumber(1), change: VmChange::Added }];
        let outcome = Outcome::Deployed { revision: Revision(1), vms: vms.clone() };
        assert_eq!(own_outcome(outcome.clone(), &[own]).unwrap().1, vms);
        assert_eq!(own_outcome(outcome, &[other]).unwrap_err().code(), tonic::Code::AlreadyExists);
    }
}
