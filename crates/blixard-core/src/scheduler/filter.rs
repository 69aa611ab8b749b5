//! The filters that only the scheduler applies. They may change in any release, because `apply` does not use them.

use blixard_model::codec::host::constrained_lan;

use super::requirements::Requirement;
use super::rules::host;
use crate::model::{HostSession, Node};
use crate::vm::state::pending::RefusalReason;

/// Checks that a host meets a VM's requirements, except capacity.
pub(super) fn meets(node: &Node, requirement: &Requirement) -> Result<(), RefusalReason> {
    let checked = host::meets(node, &requirement.host);
    let has_no_lan = |HostSession { facts, .. }: &HostSession| facts.settings().lan.is_none();
    let lacks_lan = requirement.lan && node.session.as_ref().is_some_and(has_no_lan);
    match checked {
        Ok(())
        | Err(RefusalReason::Share(_) | RefusalReason::Device(_) | RefusalReason::Constraint { .. })
            if lacks_lan =>
        {
            Err(RefusalReason::NoLan)
        }
        Err(RefusalReason::Constraint { constraint }) => Err(match constrained_lan(&constraint) {
            Some(lan) => RefusalReason::NoNamedLan { lan: lan.to_owned() },
            None => RefusalReason::Constraint { constraint },
        }),
        _ => checked,
    }
}
