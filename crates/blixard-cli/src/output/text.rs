//! Tables and field lists for VMs. They are built from the JSON structs, so that both formats agree.

use std::io::{self, Write as _};

use blixard_view::{cell, count, indent_below, one_line};

use super::history::generations;
use super::json::Vm;
use super::style::{FIELD_WIDTH, Out};
use super::table::Table;
use super::volume::Volume;
use super::{NOTHING, label_list, or_nothing, spec};

/// On a terminal narrower than this, the address and ports of `vm list` replace the resources.
const NARROW_TERMINAL: usize = 100;

/// Whether `vm list` shows the columns ADDRESS and PORTS.
pub(crate) fn has_addresses(vms: &[Vm]) -> bool {
    vms.iter().any(|vm| vm.address.is_some())
}

/// Builds the table of `vm list`. Scripts read the piped table by column position, so new columns go at its end. On a
/// terminal, the reason stays last, where it can be truncated.
pub(crate) fn vm_table(out: &Out<'_>, vms: &[Vm], with_addresses: bool) -> Table<12> {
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
            generation(vm),
            or_nothing(spec::vcpus(&vm.spec)),
            or_nothing(spec::memory(&vm.spec)),
            or_nothing(vm.started_at_ms.map(|at_ms| out.age(at_ms))),
            or_nothing(deployed_at(vm).map(|at_ms| out.age(at_ms))),
            label_list(&spec::labels(&vm.spec)),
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
fn deployed_at(vm: &Vm) -> Option<u64> {
    vm.generations.iter().find(|generation| generation.number == vm.generation).map(|target| target.at_ms)
}

/// Formats the number of the generation that the VM should run, preceded by that of the running generation if they
/// differ.
fn generation(vm: &Vm) -> String {
    match vm.running_generation.filter(|running| *running != vm.generation) {
        Some(running) => format!("{running} -> {}", vm.generation),
        None => vm.generation.to_string(),
    }
}

/// Writes the text output of `blixard vm show`.
pub(crate) fn vm(out: &mut Out<'_>, vm: &Vm) -> io::Result<()> {
    out.field("Name", &vm.vm)?;
    if let Some(group) = &vm.group {
        out.field("Group", group)?;
    }
    out.field("Status", out.status(vm.status))?;
    if let Some(reason) = &vm.reason {
        out.field("Reason", indent_below(reason, FIELD_WIDTH + 2))?;
    }
    if let Some(status) = vm.exit_status {
        out.field("Exit status", status)?;
    }
    if let Some(at_ms) = vm.started_at_ms {
        out.field("Started", out.time_ago(at_ms))?;
    }
    out.field("Desired", vm.desired)?;
    out.field("Node", or_nothing(vm.node.as_ref()))?;
    if let Some(address) = &vm.address {
        out.field("Address", address)?;
    }
    if let Some(name) = &vm.dns_name {
        out.field("DNS name", name)?;
    }
    if !vm.ports.is_empty() {
        let ports: Vec<String> =
            vm.ports.iter().map(|port| format!("{} {port}", one_line(&port.name))).collect();
        out.field("Ports", ports.join(", "))?;
    }
    out.field("Generation", generation(vm))?;
    if let Some(at_ms) = deployed_at(vm) {
        out.field("Deployed", out.time_ago(at_ms))?;
    }
    let target = vm.generations.iter().find(|generation| generation.number == vm.generation);
    if let Some(number) = target.and_then(|target| target.deployment_number) {
        out.field("Deployment", number)?;
    }
    if let Some(closure) = closure(vm) {
        out.field("Copies", indent_below(&closure, FIELD_WIDTH + 2))?;
    }
    let resources = spec::vcpus(&vm.spec).zip(spec::memory(&vm.spec));
    let resources = resources.map(|(vcpus, memory)| format!("{}, {memory} of memory", count(vcpus, "vCPU")));
    out.field("Resources", or_nothing(resources))?;
    out.field("Interfaces", or_nothing(spec::interfaces(&vm.spec)))?;
    out.field("Volumes", or_nothing(spec::volumes(&vm.spec)))?;
    out.field("Health check", or_nothing(spec::health(&vm.spec)))?;
    out.field("Labels", label_list(&spec::labels(&vm.spec)))?;
    out.field("Epoch", vm.epoch)?;
    out.field("Failures", vm.failures)?;
    out.field("Source", one_line(&vm.source))?;
    for (label, value) in [("Flake", &vm.flake_name), ("Commit", &vm.flake_commit)] {
        if let Some(value) = value {
            out.field(label, one_line(value))?;
        }
    }
    if !vm.generations.is_empty() {
        writeln!(out)?;
        generations(out, &vm.generations)?;
    }
    Ok(())
}

/// Formats the list of nodes that have the VM's Nix closure. An older daemon does not report them.
fn closure(vm: &Vm) -> Option<String> {
    let on = vm.closure_on.join(", ");
    match (&vm.no_standby_reason, vm.closure_on.is_empty()) {
        (Some(reason), true) => Some(reason.clone()),
        (Some(reason), false) => Some(format!("{on} only ({reason})")),
        (None, false) => Some(on),
        (None, true) => None,
    }
}

/// Writes the text output of `blixard vm delete --dry-run`.
pub(crate) fn would_delete(out: &mut Out<'_>, vm: &Vm, volumes: bool, removed: &[Volume]) -> io::Result<()> {
    let name = &vm.vm;
    match (vm.running_generation, &vm.node) {
        (Some(generation), Some(node)) => {
            writeln!(out, "{name}: would be stopped on {node} (running generation {generation})")?;
        }
        _ => writeln!(out, "{name}: is not running")?,
    }
    let numbers: Vec<String> =
        vm.generations.iter().map(|generation| generation.number.to_string()).collect();
    let numbers = if numbers.is_empty() { NOTHING.to_owned() } else { numbers.join(", ") };
    writeln!(out, "{name}: would be deleted (generations: {numbers})")?;
    let action = if volumes { "be deleted, with all other files of the VM" } else { "be kept" };
    writeln!(out, "{name}: its volumes would {action}")?;
    let line =
        |Volume { volume, node, size_mib, .. }: &Volume| format!("  {volume}: {size_mib} MiB on {node}");
    removed.iter().try_for_each(|volume| writeln!(out, "{}", line(volume)))
}
