//! `update.strategy = "switch"`. A [`Spec`] stores it as a label.

use super::parse::rule_broken;
use super::{Spec, SpecError, VmKind};

pub(super) const LABEL_SWITCH: &str = "blixard/switch";
/// Followed by the name of something that only a boot can change, such as `kernel`. A new value restarts the guest.
pub const LABEL_BOOT: &str = "blixard/boot.";

impl Spec {
    /// Whether the VM has `update.strategy = "switch"`.
    #[must_use]
    pub fn switches(&self) -> bool {
        self.labels.contains_key(LABEL_SWITCH)
    }

    /// Checks that a VM that [switches](Self::switches) is able to.
    ///
    /// # Errors
    /// Returns the problem.
    pub fn check_switch(&self) -> Result<(), SpecError> {
        let rule = match self.kind {
            _ if !self.switches() => return Ok(()),
            VmKind::Task => "a task is not updated while it runs",
            VmKind::Service if self.agent.is_none() => "this needs the guest agent",
            VmKind::Service => return Ok(()),
        };
        rule_broken("update.strategy".to_owned(), &"switch", rule)
    }
}
