//! The table of VMs. It is built from the JSON struct, so that both formats agree.

use std::io;

use blixard_api::view::cell;
use blixard_model::legacy::labels::is_reserved;

use super::spec;
use super::vm::Vm;
use crate::args::selector::label_list;
use crate::output::table::Table;
use crate::output::{NOTHING, Out, or_nothing};

/// On a terminal narrower than this, the address and ports of `vm list` replace the resources.
const NARROW_TERMINAL: usize = 100;

/// Whether `vm list` shows the columns ADDRESS and PORTS.
pub(crate) fn has_addresses(vms: &[Vm]) -> bool {
    vms.iter().any(|vm| vm.address.is_some())
}

/// Builds the table of `vm list`. Scripts read the piped table by column position, so new columns go at its end. On a
/// terminal, the reason stays last, where it can be truncated.
pub(crate) fn build(out: &Out<'_>, vms: &[Vm], with_addresses: bool) -> Table<12> {
    let is_piped = out.terminal.is_none();
    let mut heading = [
        "NAME",
        "STATUS",
        "NODE",
        "GENERATION",
        "VCPUS",
        "MEMORY",
        "UPTIME",
        "AGE",
        "LABELS",
        "REASON",
        "ADDRESS",
        "PORTS",
    ];
    if !is_piped {
        move_reason_last(&mut heading);
    }
    let mut table = Table::new(heading);
    let no_reason = if is_piped && with_addresses { NOTHING } else { "" };
    for vm in vms {
        let ports: Vec<String> = vm.ports.iter().map(ToString::to_string).collect();
        let mut row = [
            vm.vm.clone(),
            vm.status.to_owned(),
            or_nothing(vm.node.as_ref()),
            generation_text(vm),
            or_nothing(spec::vcpus(&vm.spec)),
            or_nothing(spec::memory(&vm.spec)),
            or_nothing(vm.started_at_ms.map(|at_ms| out.age(at_ms))),
            or_nothing(deployed_at(vm).map(|at_ms| out.age(at_ms))),
            label_list(&spec::labels(&vm.spec), is_reserved),
            cell(vm.reason.as_deref().unwrap_or(no_reason)),
            or_nothing(vm.address.as_ref()),
            or_nothing((!ports.is_empty()).then(|| ports.join(","))),
        ];
        if !is_piped {
            move_reason_last(&mut row);
        }
        table.row(row);
    }
    if !with_addresses {
        table.hide(&["ADDRESS", "PORTS"]);
    } else if out.max_width().is_some_and(|width| width < NARROW_TERMINAL) {
        table.hide(&["VCPUS", "MEMORY"]);
    }
    if !out.wide {
        table.hide(if is_piped { &["UPTIME", "AGE", "LABELS"] } else { &["AGE", "LABELS"] });
    }
    table
}

fn move_reason_last<T>(row: &mut [T; 12]) {
    row[9..].rotate_left(1);
}

/// When the generation that the VM should run was deployed, in milliseconds since the Unix epoch.
pub(crate) fn deployed_at(vm: &Vm) -> Option<u64> {
    vm.generations.iter().find(|generation| generation.number == vm.generation).map(|target| target.at_ms)
}

/// Formats the number of the generation that the VM should run, preceded by that of the running generation if they
/// differ.
pub(crate) fn generation_text(vm: &Vm) -> String {
    match vm.running_generation.filter(|running| *running != vm.generation) {
        Some(running) => format!("{running} -> {}", vm.generation),
        None => vm.generation.to_string(),
    }
}

pub(crate) fn write(out: &mut Out<'_>, vms: &[Vm]) -> io::Result<()> {
    build(out, vms, has_addresses(vms)).write(out)
}
