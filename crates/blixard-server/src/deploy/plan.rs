//! Plans: builds a flake and reports what deploying it would change, and checks a plan before it is applied.

use std::collections::BTreeSet;

use blixard_core::deploy::dry_run::{DryRunOptions, preview_built};
use blixard_core::deploy::plan_id::plan_id;
use blixard_core::model::Vm;
use blixard_core::model::command::VmDefinition;
use blixard_proto::hint::with_hint;
use blixard_proto::v1::UnlistedVm;
use blixard_proto::v1::deploy_event::{Event, Finished, Planned};
use blixard_types::{DeploymentId, VmId};
use tonic::Status;

use super::diff::{ClosurePair, compare_closures};
use super::prepare::{Prepared, prepare};
use super::prune::{self, Listed};
use super::{DeployOrder, Events, emit, report_kept_sizes};
use crate::roots::BuildsInFlight;
use crate::{Server, status};

pub(super) async fn run(
    server: &Server,
    builds: &BuildsInFlight,
    mut order: DeployOrder,
    events: &Events,
) -> Result<(), Status> {
    // The ID only names the GC roots of the build, which are removed when the guard is dropped.
    let deployment = DeploymentId(server.entropy.id());
    let _roots = builds.begin(deployment);
    let Prepared { defined, configurations, .. } = prepare(server, deployment, &mut order, events).await?;
    let vms = defined.vms;
    server.linearize().await?;
    let (unlisted, removed) = unlisted(server, &order, &vms, configurations);
    let now = server.clock.wall();
    let kept = server
        .state_store
        .read(|state| vms.iter().flat_map(|vm| state.oversized_volumes(&vm.vm, &vm.spec)).collect());
    // One read, so that the ID describes the same state as the preview.
    let (id, mut planned, closures) = server.state_store.read(|state| {
        let id = plan_id(state, &vms, &removed, &order.rollout);
        let pair = |one: &VmDefinition| {
            let before = state.vms.get(&one.vm).and_then(Vm::target_generation);
            ClosurePair { before: before.map(|before| before.closure.clone()), after: one.closure.clone() }
        };
        let closures: Vec<ClosurePair> = vms.iter().map(pair).collect();
        let options =
            DryRunOptions { take_over: order.take_over, removed: &removed, rollout: &order.rollout };
        let seen = preview_built(state, order.flake(), options, vms, now);
        let seen = seen.map_err(|rejection| status::rejection(&rejection))?;
        Ok::<_, Status>((id, blixard_proto::planned_vms(state, &seen, &BTreeSet::new()), closures))
    })?;
    for (vm, diff) in planned.iter_mut().zip(compare_closures(server, &closures).await?) {
        vm.closure = Some(diff);
    }
    emit(events, Event::Planned(Planned { vms: planned, id })).await;
    report_kept_sizes(events, kept).await;
    prune::emit(events, unlisted).await;
    emit(events, Event::Finished(Finished { good: true })).await;
    Ok(())
}

/// Fails unless deploying `vms` now has the plan ID `expected`.
///
/// A generation that is added after this check is newer than the deployment's base revision, so `apply` protects it.
pub(super) async fn check(
    server: &Server,
    order: &DeployOrder,
    vms: &[VmDefinition],
    configurations: Option<Vec<String>>,
    expected: &str,
) -> Result<(), Status> {
    server.linearize().await?;
    let (_, removed) = unlisted(server, order, vms, configurations);
    if server.state_store.read(|state| plan_id(state, vms, &removed, &order.rollout)) == expected {
        return Ok(());
    }
    let text = format!("plan {expected} is stale: the flake, the arguments or one of its VMs has changed");
    let hint =
        "nothing was deployed; run `blixard plan` again, and pass the same arguments to `blixard deploy`";
    Err(with_hint(Status::failed_precondition(text), hint))
}

/// The VMs that the flake no longer defines, and those among them that the deployment prunes.
fn unlisted(
    server: &Server,
    order: &DeployOrder,
    vms: &[VmDefinition],
    configurations: Option<Vec<String>>,
) -> (Vec<UnlistedVm>, BTreeSet<VmId>) {
    let listed = Listed { vms: vms.iter().map(|one| one.vm.clone()).collect(), configurations };
    let unlisted = prune::preview_unlisted(server, order, &listed);
    let removed = unlisted.iter().filter(|one| one.removed).filter_map(|one| one.vm.parse().ok()).collect();
    (unlisted, removed)
}
