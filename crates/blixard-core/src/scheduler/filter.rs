//! The filters that only the scheduler applies. They may change in any release, because `apply` does not use them.

use blixard_types::spec::LABEL_LAN;

use super::requirements::Requirement;
use crate::model::pending::RefusalReason;
use crate::model::{Feature, Node};
use crate::rules::host;

/// Checks that a host meets a VM's requirements, except capacity.
pub(super) fn meets(node: &Node, requirement: &Requirement) -> Result<(), RefusalReason> {
    let checked = host::meets(node, &requirement.host);
    // An older daemon does not report its LAN interface, so it may have one.
    let reports_lan =
        node.session.as_ref().is_some_and(|session| session.facts.machine_version.has(Feature::LanLabel));
    let lacks_lan = requirement.lan && reports_lan && node.label(LABEL_LAN).is_none();
    match checked {
        Ok(())
        | Err(RefusalReason::Share(_) | RefusalReason::Device(_) | RefusalReason::Constraint { .. })
            if lacks_lan =>
        {
            Err(RefusalReason::NoLan)
        }
        _ => checked,
    }
}
