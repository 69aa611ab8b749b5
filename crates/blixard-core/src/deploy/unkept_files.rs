//! Finds the guests that a deployment ends, and describes the files that they have only in memory.

use std::collections::BTreeSet;
use std::path::Path;

use blixard_model::text::one_line;
use blixard_model::{NodeId, VmId};

use super::validate::ValidatedVm;
use crate::model::command::{Command, Envelope, RolloutCommand, SecretCommand};
use crate::model::{ClusterState, Vm};
use crate::vm::rules::in_place::guest_sees_same;
use crate::vm::rules::switch::boot_view;

const LISTED: usize = 3;
const PATH_MAX: usize = 100;

/// A running guest that the deployment restarts or prunes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndingGuest {
    pub vm: VmId,
    pub host: NodeId,
    /// The name under which its host knows it.
    pub instance: VmId,
    /// The directories that the new flake lets it lose.
    disposable: Vec<String>,
}

pub fn ending_guests(state: &ClusterState, vms: &[ValidatedVm], pruned: &BTreeSet<VmId>) -> Vec<EndingGuest> {
    let guest = |id: &VmId, disposable: &[String]| {
        let vm = state.vms.get(id)?;
        state.target_spec(vm)?.agent.as_ref()?;
        let instance = state.instance_name(id).for_host();
        Some(EndingGuest { vm: id.clone(), host: vm.run.host()?, instance, disposable: disposable.to_vec() })
    };
    let mut guests: Vec<_> = pruned.iter().filter_map(|id| guest(id, &[])).collect();
    for next in vms {
        let disposable = &next.definition.runner.disposable;
        guests.extend(next.definition.former_id().and_then(|former| guest(&former, disposable)));
        if restarts(state, next) {
            guests.extend(guest(&next.vm, disposable));
        }
    }
    guests
}

pub(super) fn restarts(state: &ClusterState, next: &ValidatedVm) -> bool {
    let Some(vm) = state.vms.get(&next.vm) else { return false };
    let Some((generation, spec)) = vm.target_generation().zip(state.target_spec(vm)) else { return false };
    if generation.closure.root == next.out && guest_sees_same(spec, &next.spec) {
        return false;
    }
    !next.spec.switches()
        || next.definition.update.rollback_data == Some(true)
        || boot_view(spec) != boot_view(&next.spec)
}

/// Whether a command restarts guests with another generation, although no flake is deployed.
pub const fn may_restart_guests(command: &Command) -> bool {
    matches!(
        command,
        Command::Rollout(
            RolloutCommand::Rollback { .. } | RolloutCommand::Undo { .. } | RolloutCommand::RollbackVm { .. }
        ) | Command::Secret(
            SecretCommand::Set { .. } | SecretCommand::SetWithKey { .. } | SecretCommand::Change(_)
        )
    )
}

/// The healthy VMs whose hosts have reported files that are only in memory.
pub fn guests_with_files(state: &ClusterState) -> impl Iterator<Item = &VmId> {
    let has_files = |vm: &Vm| vm.diagnosis().is_some_and(|found| found.has_unkept_files) && state.is_up(vm);
    state.vms.iter().filter(move |(_, vm)| has_files(vm)).map(|(id, _)| id)
}

/// A VM whose files the command would erase. `None` also if the command is refused.
pub fn erased_by(before: &ClusterState, envelope: &Envelope) -> Option<VmId> {
    let mut after = before.clone();
    let mut position = after.applied;
    position.index += 1;
    after.apply(envelope, position).ok()?;
    let restarts = |id: &VmId| {
        let old = before.next_generation(id)?;
        let new = after.next_generation(id)?;
        let old_spec = before.specs.get(&old.spec)?;
        let new_spec = after.specs.get(&new.spec)?;
        let is_same = old.closure == new.closure && guest_sees_same(old_spec, new_spec);
        let switches = new_spec.switches() && boot_view(old_spec) == boot_view(new_spec);
        Some(old.secrets_at != new.secrets_at || !is_same && !switches)
    };
    guests_with_files(before).find(|id| restarts(id) == Some(true)).cloned()
}

impl EndingGuest {
    /// What the deployment would erase of the `unkept` paths that the guest has reported.
    pub fn loss(&self, unkept: &[String]) -> Option<String> {
        let is_kept = |path: &&String| !self.disposable.iter().any(|top| Path::new(path).starts_with(top));
        let lost: Vec<_> = unkept.iter().filter(is_kept).cloned().collect();
        describe(&lost).map(|files| format!("this deployment erases {files}"))
    }
}

/// Names the paths of a guest's unkept files, which are untrusted text, and the remedies.
pub fn describe(paths: &[String]) -> Option<String> {
    let shown =
        paths.iter().take(LISTED).map(|path| one_line(&path.chars().take(PATH_MAX).collect::<String>()));
    let shown = shown.reduce(|list, path| format!("{list}, {path}"))?;
    let others =
        if paths.len() > LISTED { format!(" and {} more", paths.len() - LISTED) } else { String::new() };
    Some(format!(
        "files that are only in memory: {shown}{others}; save them with `blixard vm cp` and list their directory in \
         `blixard.vm.persistent`, or list it in `blixard.vm.disposable`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::vm;

    #[test]
    fn only_paths_that_are_not_disposable_are_a_loss() {
        let disposable = vec!["/srv/cache".to_owned()];
        let guest = EndingGuest { vm: vm("app"), host: NodeId(1), instance: vm("app"), disposable };
        assert_eq!(guest.loss(&["/srv/cache/pages".to_owned()]), None);
        let loss = guest.loss(&["/srv/cached\u{1b}[2J".to_owned()]).unwrap();
        assert!(loss.contains("only in memory: /srv/cached") && !loss.contains('\u{1b}'), "{loss}");
    }
}
