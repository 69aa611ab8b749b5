//! `update.strategy = "switch"`. The released types cannot gain a variant, so a [`Spec`] stores it as a label.

use serde_json::{Value, json};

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

    pub(super) fn enable_switch(&mut self) -> Result<(), SpecError> {
        self.labels.insert(LABEL_SWITCH.to_owned(), true.to_string());
        self.check_switch()
    }

    pub(super) fn check_switch(&self) -> Result<(), SpecError> {
        let rule = match self.kind {
            VmKind::Task => "a task is not updated while it runs",
            VmKind::Service if self.agent.is_none() => "this needs the guest agent",
            VmKind::Service => return Ok(()),
        };
        rule_broken("update.strategy".to_owned(), &"switch", rule)
    }
}

pub(super) fn extend_schema(root: &mut Value) {
    if let Some(Value::Array(choices)) = root.pointer_mut("/$defs/UpdateStrategy/oneOf") {
        let description = "The running guest activates the new generation, unless that needs a reboot.";
        choices.push(json!({ "const": "switch", "description": description, "type": "string" }));
    }
}
