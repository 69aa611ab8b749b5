//! Dry run of a deployment: evaluates and validates the flake, and changes nothing.
//!
//! `blixard-core` computes the preview.

use std::collections::BTreeSet;

use blixard_core::deploy::dry_run::{DryRunOptions, preview};
use blixard_proto::v1::deploy_event::{Event, Finished};
use blixard_types::VmId;
use tonic::Status;

use super::eval_cache::Recalled;
use super::prepare::{admitted, builder, check_machine};
use super::prune::Listed;
use super::{DeployOrder, Events, emit, older_commit, prune, report_kept_sizes, send};
use crate::{Server, status};

pub(super) async fn run(server: &Server, mut order: DeployOrder, events: &Events) -> Result<(), Status> {
    let (Recalled { vms, missing, configurations, .. }, _) =
        admitted(server, builder(server)?, &mut order, true, None, events).await?;
    let unbuilt = vms.iter().filter(|vm| missing.contains(&vm.out)).map(|vm| vm.vm.clone());
    let builds: BTreeSet<VmId> = unbuilt.collect();
    let listed = Listed { vms: vms.iter().map(|vm| vm.vm.clone()).collect(), configurations };
    server.linearize().await?;
    older_commit::warn(server, &order, &vms, events).await;
    let unlisted = prune::preview_unlisted(server, &order, &listed);
    let removed = unlisted.iter().filter(|one| one.removed).filter_map(|one| one.vm.parse().ok()).collect();
    let now = server.clock.wall();
    let kept = server
        .state_store
        .read(|state| vms.iter().flat_map(|vm| state.oversized_volumes(&vm.vm, &vm.spec)).collect());
    let planned = server.state_store.read(|state| {
        check_machine(state, &order, &vms)?;
        let seen = preview(
            state,
            order.flake(),
            DryRunOptions { take_over: order.take_over, removed: &removed, rollout: &order.rollout },
            vms,
            now,
        );
        let seen = seen.map_err(|rejection| status::rejection(&rejection))?;
        Ok::<_, Status>(blixard_proto::planned(state, &seen, &builds))
    });
    send(events, planned?).await;
    report_kept_sizes(events, kept).await;
    prune::emit(events, unlisted).await;
    emit(events, Event::Finished(Finished { good: true })).await;
    Ok(())
}
