//! Dry runs and plans: they run the first stages of a deployment, and report what a commit would change.

use std::collections::BTreeSet;

use blixard_api::v1::deploy_event::{Event, Finished, Planned};
use blixard_core::deploy::dry_run::{DryRunOptions, preview, preview_built};
use blixard_core::deploy::plan_id::plan_id;
use blixard_core::model::Vm;
use blixard_core::model::command::VmDefinition;
use blixard_core::model::rejection::Rejection;
use blixard_model::{DeploymentId, VmId};
use tonic::Status;

use super::diff::{ClosurePair, compare_closures};
use super::events::{Call, emit, emit_messages, emit_unlisted, unlisted_view, volume_warnings};
use crate::deploy::prune::{self, Unlisted};
use crate::deploy::{Evaluated, Flake, Resolved};
use crate::status;

/// What a preview reports.
struct Preview {
    planned: Planned,
    warnings: Vec<String>,
    unlisted: Vec<Unlisted>,
}

/// Lists the flake's other refusals before it fails with the first.
async fn or_refusals<T>(
    result: Result<T, Rejection>,
    resolved: &Resolved,
    flake: &Flake,
) -> Result<T, Status> {
    if let Err(rejection) = &result {
        resolved.list_other_refusals(&rejection.clone().into(), flake.clone()).await;
    }
    result.map_err(status::refused)
}

impl Call {
    /// Evaluates the flake, and builds nothing.
    pub(super) async fn dry_run(&self, resolved: &Resolved) -> Result<(), Status> {
        let evaluated = resolved.evaluate().await;
        let Evaluated { flake, vms, missing, .. } =
            evaluated.map_err(|error| crate::deploy::to_status(&error, &self.caller))?;
        let unbuilt: BTreeSet<VmId> =
            vms.iter().filter(|vm| missing.contains(&vm.out)).map(|vm| vm.vm.clone()).collect();
        let now = self.server.clock.wall();
        let preview = self.server.state.read(|state| {
            let unlisted = resolved.preview_unlisted(state, &flake);
            let warnings = volume_warnings(state, vms.iter().map(|vm| (&vm.vm, &vm.spec)));
            let removed = &prune::removed(&unlisted);
            let options =
                DryRunOptions { take_over: resolved.order.take_over, removed, rollout: &flake.rollout };
            let vms = preview(&flake.with_new_secrets(state), flake.identity(), options, vms, now)?;
            let planned =
                Planned { vms: blixard_convert::planned_vms(state, &vms, &unbuilt), id: String::new() };
            Ok(Preview { planned, warnings, unlisted })
        });
        self.finish(or_refusals(preview, resolved, &flake).await?, &flake).await;
        Ok(())
    }

    /// Also builds the VMs, and compares their closures.
    pub(super) async fn plan(&self, resolved: &Resolved) -> Result<(), Status> {
        let server = &self.server;
        // The ID only names the GC roots of the build, which are removed when `built` is dropped.
        let built = resolved.build(DeploymentId(server.entropy.id())).await;
        let mut built = built.map_err(|error| crate::deploy::to_status(&error, &self.caller))?;
        let about_switches = resolved.switch_warnings(&built).await;
        built.flake.warnings.extend(about_switches);
        let vms = std::mem::take(&mut built.vms);
        let flake = &built.flake;
        server.linearize().await?;
        let now = server.clock.wall();
        // One read, so that the ID describes the same state as the preview.
        let result = server.state.read(|state| {
            let unlisted = resolved.preview_unlisted(state, flake);
            let warnings = volume_warnings(state, vms.iter().map(|vm| (&vm.vm, &vm.spec)));
            let removed = &prune::removed(&unlisted);
            let id = plan_id(state, &vms, removed, &flake.rollout);
            let pair = |new: &VmDefinition| {
                let renamed = flake.rollout.data.renames.get(&new.vm).and_then(|old| state.vms.get(old));
                let before = renamed.or(state.vms.get(&new.vm)).and_then(Vm::target_generation);
                ClosurePair {
                    before: before.map(|before| before.closure.clone()),
                    after: new.closure.clone(),
                }
            };
            let closures: Vec<ClosurePair> = vms.iter().map(pair).collect();
            let options =
                DryRunOptions { take_over: resolved.order.take_over, removed, rollout: &flake.rollout };
            let vms = preview_built(&flake.with_new_secrets(state), flake.identity(), options, vms, now)?;
            let planned = Planned { vms: blixard_convert::planned_vms(state, &vms, &BTreeSet::new()), id };
            Ok((Preview { planned, warnings, unlisted }, closures))
        });
        let (mut preview, closures) = or_refusals(result, resolved, flake).await?;
        for (vm, diff) in preview.planned.vms.iter_mut().zip(compare_closures(server, &closures).await?) {
            vm.closure = Some(diff);
        }
        self.finish(preview, flake).await;
        Ok(())
    }

    async fn finish(&self, Preview { mut planned, warnings, unlisted }: Preview, flake: &Flake) {
        for note in &flake.warnings {
            // A group's warning goes to its first replica, and one about a VM outside the plan to the first VM.
            let names = [note.vm.to_string(), format!("{}-0", note.vm)];
            let position = planned.vms.iter().position(|vm| names.contains(&vm.vm));
            let text =
                if position.is_some() { note.text.clone() } else { format!("{}: {}", note.vm, note.text) };
            if let Some(vm) = planned.vms.get_mut(position.unwrap_or_default()) {
                vm.warnings.push(text);
            }
        }
        emit(&self.events, Event::Planned(planned)).await;
        emit_messages(&self.events, warnings).await;
        emit_unlisted(&self.events, unlisted.into_iter().map(unlisted_view).collect()).await;
        emit(&self.events, Event::Finished(Finished { good: true })).await;
    }
}
