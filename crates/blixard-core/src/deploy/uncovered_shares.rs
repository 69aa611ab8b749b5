//! Finds the writable shares that a VM's backups would lack without the user's consent.

use blixard_model::VmId;

use super::validate::ValidatedVm;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the backups of VM {vm} would lack its writable share {directory}")]
pub struct UncoveredShare {
    vm: VmId,
    pub tag: String,
    directory: String,
}

pub fn find(vms: &[ValidatedVm]) -> Vec<UncoveredShare> {
    let mut found = Vec::new();
    for ValidatedVm { vm, definition, .. } in vms {
        let Some(backup) = &definition.backup else { continue };
        for share in &definition.shares {
            let is_settled =
                share.holds_state() || share.disposable || backup.omit_shares.contains(&share.tag);
            if !share.read_only && !is_settled && !share.source.starts_with(blixard_model::STORE_DIR) {
                found.push(UncoveredShare {
                    vm: vm.clone(),
                    tag: share.tag.clone(),
                    directory: share.source.clone(),
                });
            }
        }
    }
    found
}
