//! Turns the progress of a deployment into the events of a call, and into its audit entry.

use std::collections::BTreeSet;

use async_trait::async_trait;
use blixard_api::v1::deploy_event::{self, Event, Message};
use blixard_api::v1::{DeployEvent, UnlistedVm};
use blixard_core::deploy::dry_run::Absence;
use blixard_core::model::ClusterState;
use blixard_core::ports::nix::NixProgress;
use blixard_model::{Definition, VmId};
use tokio::sync::mpsc;

use crate::deploy::prune::{Fate, Unlisted};
use crate::deploy::{Committed, DeployProgress, Observer};
use crate::{Caller, Server};

/// Maximum number of VMs that an audit entry names. A larger deployment is recorded by its tenants.
const AUDITED_VMS_MAX: usize = 16;

/// The channel that sends a deployment's progress events to the caller. It closes when the caller disconnects.
pub(crate) type Events = mpsc::Sender<DeployEvent>;

/// A disconnected caller is not an error: dropping the call cancels the work.
pub(super) async fn send(events: &Events, event: DeployEvent) {
    let _ = events.send(event).await;
}

pub(super) async fn emit(events: &Events, event: Event) {
    send(events, DeployEvent { event: Some(event) }).await;
}

pub(super) async fn emit_messages(events: &Events, texts: Vec<String>) {
    for text in texts {
        emit(events, Event::Message(Message { text })).await;
    }
}

pub(super) async fn emit_unlisted(events: &Events, vms: Vec<UnlistedVm>) {
    if !vms.is_empty() {
        emit(events, Event::Unlisted(deploy_event::Unlisted { vms })).await;
    }
}

/// A call that has started a deployment.
pub(super) struct Call {
    pub(super) server: Server,
    pub(super) caller: Caller,
    pub(super) events: Events,
}

impl Call {
    async fn emit_committed(&self, Committed { deployment, number, vms, unlisted }: Committed) {
        send(&self.events, blixard_convert::accepted(deployment, number, &vms)).await;
        let warnings = self.server.state.read(|state| {
            let specs = vms.iter().filter_map(|deployed| {
                Some((&deployed.vm, state.target_spec(state.vms.get(&deployed.vm)?)?))
            });
            volume_warnings(state, specs)
        });
        emit_messages(&self.events, warnings).await;
        emit_unlisted(&self.events, unlisted.into_iter().map(unlisted_view).collect()).await;
    }
}

#[async_trait]
impl Observer for Call {
    async fn progress(&self, progress: DeployProgress) {
        let event = match progress {
            DeployProgress::Evaluating => Event::Evaluating(deploy_event::Evaluating {}),
            DeployProgress::Cached => Event::Recalled(deploy_event::Recalled {}),
            DeployProgress::Building { runners } => {
                Event::Building(deploy_event::Building { done: 0, expected: runners as u64 })
            }
            DeployProgress::Message(text) => Event::Message(Message { text }),
            DeployProgress::Failed { has_more: false, .. } => return,
            DeployProgress::Failed { build, .. } => {
                Event::Message(Message { text: format!("the log is kept: `blixard build log {build}`") })
            }
            DeployProgress::Committed(committed) => return self.emit_committed(committed).await,
        };
        emit(&self.events, event).await;
    }

    /// A slow caller may miss log lines, but never results.
    fn nix_progress(&self, progress: NixProgress) {
        let event = match progress {
            NixProgress::Builds { done, expected } => {
                Event::Building(deploy_event::Building { done, expected })
            }
            NixProgress::BuildStarted { drv } => Event::BuildStarted(deploy_event::BuildStarted { drv }),
            NixProgress::BuildLog { drv, line } => Event::BuildLog(deploy_event::BuildLog { drv, line }),
            NixProgress::Fetching { inputs } => Event::Fetching(deploy_event::Fetching { inputs }),
            NixProgress::Evaluated { reused, misses } => {
                let misses = misses.into_iter();
                let misses = misses
                    .map(|(attribute, miss)| deploy_event::CacheMiss { attribute, reason: miss.to_string() });
                Event::Evaluated(deploy_event::Evaluated { reused, misses: misses.collect() })
            }
            NixProgress::Message { text } => Event::Message(Message { text }),
        };
        let _ = self.events.try_send(DeployEvent { event: Some(event) });
    }

    fn affects(&self, vms: &BTreeSet<VmId>) {
        self.caller.audit_object(audit_object(vms));
    }

    fn accepted(&self) {
        self.caller.committed();
    }
}

/// Describes the volumes that stay larger than their specs, for example after a size increase was reverted.
pub(super) fn volume_warnings<'a>(
    state: &ClusterState,
    specs: impl Iterator<Item = (&'a VmId, &'a Definition)>,
) -> Vec<String> {
    specs.flat_map(|(vm, spec)| state.oversized_volumes(vm, spec)).map(|volume| volume.to_string()).collect()
}

pub(super) fn unlisted_view(Unlisted { vm, fate }: Unlisted) -> UnlistedVm {
    let view = UnlistedVm { vm: vm.to_string(), ..UnlistedVm::default() };
    let (kept, detail) = match fate {
        Fate::Surplus { is_deferred } => return UnlistedVm { removed: true, deferred: is_deferred, ..view },
        Fate::Left(Absence::Gone) => return view,
        Fate::Left(Absence::Configuration) => (
            true,
            "still in the flake's `nixosConfigurations`; remove it with `blixard vm delete`".to_owned(),
        ),
        Fate::Left(Absence::Unknown) => {
            let detail = "may be in the flake's `nixosConfigurations`, which cannot be listed; remove it with `blixard \
                          vm delete`";
            (false, detail.to_owned())
        }
        Fate::NotDeleted(reason) => (false, reason),
        Fate::OtherMachine(node) => {
            (true, format!("deployed from this path on {node}; run `blixard deploy --prune` there"))
        }
        Fate::OtherTenant => (
            true,
            format!("the flake has no VM in tenant {}; remove it with `blixard vm delete`", vm.tenant()),
        ),
    };
    UnlistedVm { kept, detail, ..view }
}

fn audit_object(vms: &BTreeSet<VmId>) -> String {
    let name = |vm: &VmId| {
        if vms.len() <= AUDITED_VMS_MAX { vm.to_string() } else { format!("{}/*", vm.tenant()) }
    };
    let mut names: Vec<String> = vms.iter().map(name).collect();
    names.dedup();
    names.join(", ")
}

/// Removes the names of other tenants' VMs from the scheduler's reasons in a progress event.
pub(crate) fn redact(server: &Server, caller: &Caller, mut event: DeployEvent) -> DeployEvent {
    let details = match &mut event.event {
        Some(Event::Stage(stage)) => vec![&mut stage.detail],
        Some(Event::Planned(planned)) => planned.vms.iter_mut().map(|vm| &mut vm.detail).collect(),
        _ => Vec::new(),
    };
    for detail in details.into_iter().filter(|detail| !detail.is_empty()) {
        *detail = server.state.read(|state| caller.redact(state, detail));
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_deployment_is_audited_by_tenant() {
        let vms = |count: usize| {
            let names = (0..count).map(|at| format!("shop/web{at}")).chain(["blog/db".to_owned()]);
            names.map(|name| name.parse().unwrap()).collect()
        };
        assert_eq!(audit_object(&vms(2)), "blog/db, shop/web0, shop/web1");
        assert_eq!(audit_object(&vms(AUDITED_VMS_MAX)), "blog/*, shop/*");
    }
}
