//! Tables and field lists for VMs. They are built from the JSON structs, so that both formats agree.

use std::fmt::Display;
use std::io::{self, Write};

use super::json::{Generation, History, Node, Status, Vm};
use super::table::Table;
use super::time::utc;
use super::volume::Volume;
use super::{NOTHING, Width, cell, count, indent_below, one_line, or_nothing, spec};

/// `vm list`.
pub(crate) fn vms(out: &mut dyn Write, vms: &[Vm]) -> io::Result<()> {
    let mut table = Table::new(["NAME", "STATUS", "NODE", "GENERATION", "VCPUS", "MEMORY", "REASON"]);
    for vm in vms {
        let reason = vm.reason.as_deref().map(cell).unwrap_or_default();
        table.row([
            vm.vm.clone(),
            vm.status.to_owned(),
            or_nothing(vm.node.as_ref()),
            generation(vm),
            or_nothing(spec::vcpus(&vm.spec)),
            or_nothing(spec::memory(&vm.spec)),
            reason,
        ]);
    }
    table.write(out)
}

/// The target generation, preceded by the running one if they differ.
fn generation(vm: &Vm) -> String {
    match vm.running_generation.filter(|running| *running != vm.generation) {
        Some(running) => format!("{running} -> {}", vm.generation),
        None => vm.generation.to_string(),
    }
}

/// `vm show`.
pub(crate) fn vm(out: &mut dyn Write, vm: &Vm) -> io::Result<()> {
    field(out, "Name", &vm.vm)?;
    field(out, "Status", vm.status)?;
    if let Some(reason) = &vm.reason {
        field(out, "Reason", indent_below(reason, 15))?;
    }
    field(out, "Desired", vm.desired)?;
    field(out, "Node", or_nothing(vm.node.as_ref()))?;
    field(out, "Generation", generation(vm))?;
    if let Some(closure) = closure(vm) {
        field(out, "Copies", indent_below(&closure, 15))?;
    }
    let resources = spec::vcpus(&vm.spec).zip(spec::memory(&vm.spec));
    let resources = resources.map(|(vcpus, memory)| format!("{}, {memory} of memory", count(vcpus, "vCPU")));
    field(out, "Resources", or_nothing(resources))?;
    field(out, "Interfaces", or_nothing(spec::interfaces(&vm.spec)))?;
    field(out, "Volumes", or_nothing(spec::volumes(&vm.spec)))?;
    field(out, "Health", or_nothing(spec::health(&vm.spec)))?;
    field(out, "Epoch", vm.epoch)?;
    field(out, "Failures", vm.failures)?;
    field(out, "Source", one_line(&vm.source))?;
    if !vm.generations.is_empty() {
        writeln!(out)?;
        generations(out, &vm.generations)?;
    }
    Ok(())
}

/// The nodes that have the VM's closure. An older daemon does not report them.
fn closure(vm: &Vm) -> Option<String> {
    let on = vm.closure_on.join(", ");
    match (&vm.no_standby_reason, vm.closure_on.is_empty()) {
        (Some(why), true) => Some(why.clone()),
        (Some(why), false) => Some(format!("{on} only ({why})")),
        (None, false) => Some(format!("{on}")),
        (None, true) => None,
    }
}

fn generations(out: &mut dyn Write, generations: &[Generation]) -> io::Result<()> {
    let mut table = Table::new(["GENERATION", "DEPLOYED", "SIZE", "PATHS", "RUNNER"]);
    for generation in generations.iter().rev() {
        let closure = generation.closure.as_ref();
        table.row([
            generation.number.to_string(),
            utc(generation.at_ms),
            or_nothing(closure.map(|closure| format!("{} MiB", closure.nar_size.div_ceil(1 << 20)))),
            or_nothing(closure.map(|closure| closure.path_count)),
            or_nothing(closure.map(|closure| &closure.root)),
        ]);
    }
    table.write(out)
}

/// `vm history`.
pub(crate) fn history(out: &mut dyn Write, history: &History) -> io::Result<()> {
    let mut table = Table::new(["GENERATION", "STATE", "DEPLOYED", "BY", "DEPLOYMENT", "RUNNER"]);
    for past in &history.generations {
        let state = match (past.runs, past.target) {
            (true, true) => "running",
            (true, false) => "running, outdated",
            (false, true) => "target",
            (false, false) => NOTHING,
        };
        let generation = &past.generation;
        table.row([
            generation.number.to_string(),
            state.to_owned(),
            utc(generation.at_ms),
            or_nothing(generation.by.as_ref()),
            generation.deployment.clone(),
            or_nothing(generation.closure.as_ref().map(|closure| &closure.root)),
        ]);
    }
    table.write(out)
}

/// Columns of `node list` that are shown without `-o wide`.
const NODE_COLUMNS: usize = 7;

/// `node list`.
pub(crate) fn nodes(out: &mut dyn Write, nodes: &[Node], width: Width) -> io::Result<()> {
    let mut table = Table::new([
        "NAME",
        "STATE",
        "ROLES",
        "VMS",
        "VCPUS",
        "MEMORY",
        "DISK",
        "ID",
        "SYSTEM",
        "KVM",
        "HYPERVISORS",
        "KERNEL",
        "NIX",
        "VERSION",
    ]);
    for node in nodes {
        let facts = node.facts.as_ref();
        let memory = or_nothing(facts.map(|facts| facts.memory_mib));
        table.row([
            node.node.clone(),
            node.state.to_owned(),
            node.roles.join(","),
            node.vms.to_string(),
            format!("{}/{}", node.used_vcpus, or_nothing(facts.map(|facts| facts.cpus))),
            format!("{}/{memory} MiB", node.used_memory_mib),
            format!("{}/{} MiB", node.used_disk_mib, or_nothing(facts.and_then(|facts| facts.disk_mib))),
            node.node_id.to_string(),
            or_nothing(facts.map(|facts| one_line(&facts.system))),
            or_nothing(facts.map(|facts| if facts.kvm { "yes" } else { "no" })),
            or_nothing(facts.map(|facts| facts.hypervisors.join(",")).filter(|names| !names.is_empty())),
            or_nothing(facts.map(|facts| one_line(&facts.kernel))),
            or_nothing(facts.and_then(|facts| facts.nix_version.as_deref()).map(one_line)),
            or_nothing(facts.map(|facts| one_line(&facts.version))),
        ]);
    }
    match width {
        Width::Narrow => table.write_first(NODE_COLUMNS, out),
        Width::Wide => table.write(out),
    }
}

/// `status`.
pub(crate) fn status(out: &mut dyn Write, status: &Status) -> io::Result<()> {
    field(out, "Cluster", &status.cluster_id)?;
    field(out, "Incarnation", status.incarnation)?;
    field(out, "Answered by", &status.node)?;
    field(out, "Version", one_line(&status.version))?;
    field(out, "Leader", status.leader.as_deref().unwrap_or("none"))?;
    field(out, "Voters", status.voters.join(", "))?;
    field(out, "Term", status.term)?;
    let snapshot = status.snapshot_index.map(|index| format!(", snapshot {index}")).unwrap_or_default();
    field(out, "Log", format!("{} applied of {}{snapshot}", status.applied_index, status.last_log_index))?;
    field(out, "Nodes", status.nodes)?;
    field(out, "Vms", format!("{} healthy of {}", status.vms_healthy, status.vms))
}

fn field(out: &mut dyn Write, name: &str, value: impl Display) -> io::Result<()> {
    writeln!(out, "{:<13}{value}", format!("{name}:"))
}

/// `vm delete --dry-run`.
pub(crate) fn would_delete(
    out: &mut dyn Write,
    vm: &Vm,
    volumes: bool,
    removed: &[Volume],
) -> io::Result<()> {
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
