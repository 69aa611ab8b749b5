//! `blixard vm show`.

use std::io::{self, Write as _};

use blixard_api::view::{count, indent_below, mebibytes, one_line};
use blixard_model::VmId;
use blixard_model::legacy::labels::is_reserved;

use crate::args::selector::label_list;
use crate::error::Result;
use crate::output::table::Table;
use crate::output::{FIELD_WIDTH, Format, Out, or_nothing};
use crate::resources::generation::Generation;
use crate::resources::group::{Group, write_json};
use crate::resources::spec;
use crate::resources::vm::{Vm, get};
use crate::resources::vm_table::{self, deployed_at, generation_text};
use crate::session::Session;

pub(super) async fn run(session: &mut Session<'_>, vm: &VmId, stale: bool) -> Result {
    let vm = Vm::from(get(session, vm, stale).await?);
    session.print(&vm, |out| write_text(out, &vm))
}

pub(super) fn run_on_group(session: &mut Session<'_>, group: &Group) -> Result {
    let vms: Vec<Vm> = group.views().collect();
    let out = &mut *session.out;
    if session.format == Format::Json {
        return write_json(out, group, &vms);
    }
    let healthy = vms.iter().filter(|vm| vm.status == "healthy").count();
    out.field("Group", &group.name)?;
    out.field("Status", format_args!("{healthy} of {} healthy", count(vms.len(), "replica")))?;
    writeln!(out)?;
    Ok(vm_table::write(out, &vms)?)
}

/// Writes the text output of `blixard vm show`.
fn write_text(out: &mut Out<'_>, vm: &Vm) -> io::Result<()> {
    out.field("Name", &vm.vm)?;
    out.optional_field("Group", vm.group.as_ref())?;
    out.field("Status", out.status(vm.status))?;
    out.optional_field("Reason", vm.reason.as_ref().map(|reason| indent_below(reason, FIELD_WIDTH + 2)))?;
    out.optional_field("Exit status", vm.exit_status)?;
    out.optional_field("Started", vm.started_at_ms.map(|at_ms| out.time_ago(at_ms)))?;
    out.field("Desired", vm.desired)?;
    out.field("Node", or_nothing(vm.node.as_ref()))?;
    out.optional_field("Address", vm.address.as_ref())?;
    out.optional_field("DNS name", vm.dns_name.as_ref())?;
    out.optional_field("Outbound", outbound(&vm.spec))?;
    if !vm.ports.is_empty() {
        let ports: Vec<String> =
            vm.ports.iter().map(|port| format!("{} {port}", one_line(&port.name))).collect();
        out.field("Ports", ports.join(", "))?;
    }
    for url in vm.ports.iter().flat_map(|port| &port.urls) {
        out.field("URL", one_line(url))?;
    }
    for warning in vm.ports.iter().filter_map(|port| port.warning.as_ref()) {
        out.field("Warning", one_line(warning))?;
    }
    out.field("Generation", generation_text(vm))?;
    out.optional_field("Deployed", deployed_at(vm).map(|at_ms| out.time_ago(at_ms)))?;
    let target = vm.generations.iter().find(|generation| generation.number == vm.generation);
    out.optional_field("Deployment", target.and_then(|target| target.deployment_number))?;
    out.optional_field("Copies", copies(vm).map(|closure| indent_below(&closure, FIELD_WIDTH + 2)))?;
    let resources = spec::vcpus(&vm.spec).zip(spec::memory(&vm.spec));
    let resources = resources.map(|(vcpus, memory)| format!("{}, {memory} of memory", count(vcpus, "vCPU")));
    out.field("Resources", or_nothing(resources))?;
    out.field("Interfaces", or_nothing(spec::interfaces(&vm.spec)))?;
    for (name, value) in spec::definition(&vm.spec).iter().flat_map(blixard_api::view::vm_settings) {
        out.field(name, value)?;
    }
    out.field("Volumes", or_nothing(spec::volumes(&vm.spec)))?;
    out.field("Health check", or_nothing(spec::health(&vm.spec)))?;
    for (position, options) in &vm.check_options {
        out.field(&format!("Check {}", position + 1), options.to_string())?;
    }
    out.field("Labels", label_list(&spec::labels(&vm.spec), is_reserved))?;
    out.field("Epoch", vm.epoch)?;
    out.field("Failures", vm.failures)?;
    out.field("Source", one_line(&vm.source))?;
    out.optional_field("Flake", vm.flake_name.as_deref().map(one_line))?;
    out.optional_field("Commit", vm.flake_commit.as_deref().map(one_line))?;
    if !vm.generations.is_empty() {
        writeln!(out)?;
        write_generations(out, &vm.generations)?;
    }
    Ok(())
}

/// Formats the list of nodes that have the VM's Nix closure.
fn copies(vm: &Vm) -> Option<String> {
    let on = vm.closure_on.join(", ");
    match (&vm.no_standby_reason, vm.closure_on.is_empty()) {
        (Some(reason), true) => Some(reason.clone()),
        (Some(reason), false) => Some(format!("{on} only ({reason})")),
        (None, false) => Some(on),
        (None, true) => None,
    }
}

/// Writes the table at the end of `blixard vm show`.
fn write_generations(out: &mut Out<'_>, generations: &[Generation]) -> io::Result<()> {
    let mut table = Table::new(["GENERATION", "DEPLOYED", "SIZE", "PATHS", "RUNNER"]);
    for generation in generations.iter().rev() {
        let closure = generation.closure.as_ref();
        table.row([
            generation.number.to_string(),
            out.time(generation.at_ms),
            or_nothing(closure.map(|closure| mebibytes(closure.nar_size.div_ceil(1 << 20)))),
            or_nothing(closure.map(|closure| closure.path_count)),
            or_nothing(closure.map(|closure| &closure.root)),
        ]);
    }
    table.write(out)
}

/// The VM's `egress` and `allowTo`, if it has a network.
fn outbound(spec: &serde_json::Value) -> Option<String> {
    let has_network = spec.pointer("/network/mode").is_some_and(|mode| mode == "cluster");
    let egress = spec.pointer("/network/egress").and_then(serde_json::Value::as_str);
    let egress =
        egress.or_else(|| (has_network || spec.pointer("/interfaces/0").is_some()).then_some("all"))?;
    let allowed =
        spec.pointer("/network/allowTo").and_then(serde_json::Value::as_array).into_iter().flatten();
    let all: Vec<_> = std::iter::once(egress).chain(allowed.filter_map(serde_json::Value::as_str)).collect();
    Some(blixard_api::view::one_line(&all.join(", ")))
}
