//! Text output of `blixard top`.

use std::io;

use blixard_api::view::{cell, count, mebibytes, one_line};

use super::{Sample, Top};
use crate::output::table::Table;
use crate::output::{NOTHING, Out, or_nothing};

/// The most hosts whose errors are shown one by one.
const WARNINGS_MAX: usize = 3;

/// The cluster's health in one line, which ends with the most severe problem.
pub(crate) fn summary(Top { health, .. }: &Top) -> String {
    let up = health.nodes.saturating_sub(health.nodes_down);
    let active = health.vms.saturating_sub(health.vms_idle);
    let totals = format!("{up}/{} nodes up, {}/{active} VMs healthy", health.nodes, health.vms_healthy);
    let Some(first) = health.problems.first() else { return format!("{totals}, no problems") };
    format!("{totals}, {}: {}", count(health.problems_total, "problem"), cell(&first.text()))
}

/// Why rows have no measurements.
pub(crate) fn warnings(top: &Top) -> Vec<String> {
    let mut errors =
        top.nodes.iter().filter_map(|node| Some(cell(&format!("{}: {}", node.name, node.error.as_ref()?))));
    let mut warnings: Vec<String> = errors.by_ref().take(WARNINGS_MAX).collect();
    let others = errors.count() as u64;
    if others > 0 {
        warnings.push(format!(
            "{} returned no measurements; see `blixard top nodes --json`",
            count(others, "more host")
        ));
    }
    warnings
}

/// Writes the heading and at most `limit` rows.
pub(crate) fn table(out: &mut Out<'_>, top: &Top, limit: usize) -> io::Result<()> {
    let Some(vms) = &top.vms else {
        let mut table = Table::new(["NAME", "VMS", "CPU", "MEMORY", "DISK R/W", "NET IN/OUT"]);
        for node in top.nodes.iter().take(limit) {
            let [cpu, disk, network] = cells(&node.sample, node.cpus);
            let memory = memory(node.sample.memory_used_bytes, node.memory_mib);
            table.row([one_line(&node.name), node.vms.to_string(), cpu, memory, disk, network]);
        }
        return table.write(out);
    };
    let mut table = Table::new([
        "NAME",
        "STATUS",
        "NODE",
        "CPU",
        "LOAD",
        "MEMORY",
        "FULL",
        "DISK R/W",
        "NET IN/OUT",
        "HOST MEMORY",
    ]);
    let has_guests = vms.iter().any(|vm| vm.guest_load.is_some());
    let has_volumes = vms.iter().any(|vm| !vm.volumes.is_empty());
    for (heading, is_shown) in
        [("LOAD", has_guests), ("FULL", has_volumes), ("HOST MEMORY", has_guests && out.wide)]
    {
        if !is_shown {
            table.hide(&[heading]);
        }
    }
    for vm in vms.iter().take(limit) {
        let [cpu, disk, network] = cells(&vm.sample, vm.vcpus);
        table.row([
            one_line(&vm.name),
            vm.status.to_owned(),
            one_line(&vm.node),
            cpu,
            or_nothing(vm.guest_load.map(|load| format!("{load:.2}"))),
            memory(vm.memory_bytes(), vm.memory_mib),
            or_nothing(vm.fullest().map(|percent| format!("{percent}%"))),
            disk,
            network,
            or_nothing(vm.sample.memory_used_bytes.map(|bytes| mebibytes(bytes.div_ceil(1 << 20)))),
        ]);
    }
    table.write(out)
}

fn memory(used_bytes: Option<u64>, size_mib: u64) -> String {
    or_nothing(used_bytes.map(|bytes| format!("{}/{size_mib} MiB", bytes.div_ceil(1 << 20))))
}

fn cells(sample: &Sample, cpus: u64) -> [String; 3] {
    [
        or_nothing(sample.cpu_cores.map(|cores| format!("{cores:.2}/{cpus}"))),
        rates(sample.disk()),
        rates(sample.network()),
    ]
}

/// Formats two rates in bytes per second, such as `1.5M/20.0K`. The short units let a table fit 80 columns.
fn rates(rates: [Option<u64>; 2]) -> String {
    if rates == [None, None] {
        return NOTHING.to_owned();
    }
    rates.map(|rate| or_nothing(rate.map(|bytes| bytesize::ByteSize(bytes).display().iec_short()))).join("/")
}
