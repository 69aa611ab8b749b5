//! The output of `deploy --dry-run`.
#![expect(clippy::struct_field_names, reason = "field names are JSON keys")]

use blixard_proto::v1::deploy_event::Planned;
use blixard_proto::v1::{Fate, PlannedVm};
use serde::Serialize;
use std::io::Write as _;

use super::Unlisted;
use crate::command::Session;
use crate::error::Failure;
use crate::output::{Format, change, json, one_line};

#[derive(Debug, Serialize)]
struct Plan {
    vms: Vec<Vm>,
    /// VMs that were removed from the flake.
    unlisted: Vec<Unlisted>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Vm {
    vm: String,
    /// How the deployment would change the VM: added, changed, unchanged.
    change: &'static str,
    /// The current target generation; null for a new VM.
    generation_before: Option<u64>,
    generation: u64,
    /// Whether the VM's runner package would be built.
    builds: bool,
    /// What would happen to the VM: stays, restarts, starts, waits, stopped, done.
    action: &'static str,
    /// Older name of `action`.
    fate: &'static str,
    node: Option<String>,
    /// Why the VM would be pending.
    detail: Option<String>,
}

pub(super) fn write(
    session: &mut Session<'_, '_>,
    planned: Planned,
    unlisted: Vec<Unlisted>,
) -> Result<(), Failure> {
    let vms: Vec<Vm> = planned.vms.into_iter().map(Vm::from).collect();
    match session.format {
        Format::Json => json::write(session.out, &Plan { vms, unlisted }),
        Format::Table => {
            let lines = vms.iter().map(Vm::line).chain(unlisted.iter().map(Unlisted::line));
            lines.into_iter().try_for_each(|line| Ok(writeln!(session.out, "{line}")?))
        }
    }
}

impl From<PlannedVm> for Vm {
    fn from(vm: PlannedVm) -> Self {
        let action = match vm.fate() {
            Fate::Stays => "stays",
            Fate::Restarts => "restarts",
            Fate::Placed => "starts",
            Fate::Waits => "waits",
            Fate::Stopped => "stopped",
            Fate::Done => "done",
            Fate::Unspecified => "unknown",
        };
        Self {
            change: change(vm.change),
            generation_before: vm.generation_before,
            generation: vm.generation,
            builds: vm.builds,
            action,
            fate: action,
            node: json::some(vm.node),
            detail: json::some(vm.detail),
            vm: vm.vm,
        }
    }
}

impl Vm {
    fn line(&self) -> String {
        let generation = match self.generation_before.filter(|before| *before != self.generation) {
            Some(before) => format!("generation {before} -> {}", self.generation),
            None => format!("generation {}", self.generation),
        };
        let build = if self.builds { ", to be built" } else { "" };
        let on = self.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let why = self.detail.as_ref().map(|why| format!(": {}", one_line(why))).unwrap_or_default();
        format!("{}: {}, {generation}{build}, {}{on}{why}", self.vm, self.change, self.action)
    }
}
