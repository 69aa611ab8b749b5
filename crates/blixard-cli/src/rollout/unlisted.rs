//! Output for deployed VMs that their flake no longer defines.

use blixard_api::v1::UnlistedVm;
use blixard_api::view::one_line;
use serde::Serialize;

use crate::output::json;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Unlisted {
    pub(crate) vm: String,
    /// Whether the VM is being pruned, or would be in a dry run.
    removed: bool,
    /// Why the VM could not be pruned, or is kept.
    detail: Option<String>,
    /// Whether the VM is kept deliberately, which is not a failure.
    kept: bool,
    #[serde(skip)]
    deferred: bool,
}

impl From<UnlistedVm> for Unlisted {
    fn from(vm: UnlistedVm) -> Self {
        Self {
            vm: vm.vm,
            removed: vm.removed,
            detail: json::some(vm.detail),
            kept: vm.kept,
            deferred: vm.deferred,
        }
    }
}

impl Unlisted {
    pub(crate) fn line(&self) -> String {
        if let (Some(reason), true) = (&self.detail, self.kept) {
            return format!("{}: not pruned: {}", self.vm, one_line(reason));
        }
        let action = match (&self.detail, self.removed) {
            (Some(reason), _) => format!("cannot be pruned: {}", one_line(reason)),
            (None, true) if self.deferred => {
                "deleted once the other VMs are healthy; its volumes are kept".to_owned()
            }
            (None, true) => "pruned; its volumes are kept".to_owned(),
            (None, false) => "kept; use `blixard deploy --prune` to delete it".to_owned(),
        };
        format!("{}: removed from the flake, {action}", self.vm)
    }
}

/// One line for each VM that could not be pruned.
pub(super) fn not_removed(unlisted: &[Unlisted]) -> Vec<String> {
    unlisted.iter().filter(|vm| vm.detail.is_some() && !vm.kept).map(Unlisted::line).collect()
}
