//! The name under which the second instance of a surge is stored as a VM.

use crate::VmId;

const SUFFIX: &str = "--surge";

/// The name of a VM's second instance, unless that would be too long.
pub fn second_name(id: &VmId) -> Option<VmId> {
    VmId::new(id.tenant().clone(), format!("{}{SUFFIX}", id.name()).parse().ok()?).ok()
}

/// The inverse of [`second_name`].
pub fn first_name(id: &VmId) -> Option<VmId> {
    VmId::new(id.tenant().clone(), id.name().as_str().strip_suffix(SUFFIX)?.parse().ok()?).ok()
}
