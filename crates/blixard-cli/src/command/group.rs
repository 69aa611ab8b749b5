//! Runs a `vm` command whose name is that of a group of replicas.
//!
//! The daemon's methods take only the names of VMs. A name is looked up as a group after the daemon has not found a VM
//! with it, so commands on other VMs do not list the VMs.

mod logs;

use std::io::Write;

use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_proto::v1::{self, ExplainVmRequest, GetVmRequest, ListVmsRequest, VmStatus};
use blixard_types::VmId;
use blixard_view::{Label as _, count};
use serde::Serialize;
use tonic::Code;

use super::{Session, call, vm_action};
use crate::args::vm::VmCommand;
use crate::connect::Channel;
use crate::error::Failure;
use crate::output::explain::{Explanation, explanation};
use crate::output::history::History;
use crate::output::json::{self, Vm};
use crate::output::{Format, text};

/// A group with at least one replica.
pub(super) struct Group {
    name: VmId,
    /// In the order of their indexes.
    pub(super) replicas: Vec<(VmId, v1::Vm)>,
}

impl Group {
    /// Finds a group in a list of VMs. Replicas that are being deleted count only if all are.
    pub(super) fn among(vms: &[v1::Vm], name: &VmId) -> Option<Self> {
        let text = name.to_string();
        let members = vms.iter().filter(|vm| vm.group == text);
        let mut replicas: Vec<(VmId, v1::Vm)> =
            members.filter_map(|vm| Some((vm.vm.parse().ok()?, vm.clone()))).collect();
        if replicas.iter().any(|(_, vm)| vm.status() != VmStatus::Deleting) {
            replicas.retain(|(_, vm)| vm.status() != VmStatus::Deleting);
        }
        replicas.sort_by_key(|(_, vm)| (vm.vm.len(), vm.vm.clone()));
        (!replicas.is_empty()).then(|| Self { name: name.clone(), replicas })
    }

    /// Asks the daemon for a group. An error counts as no group, because the caller's own request reports it.
    pub(super) async fn find(mut vms: VmServiceClient<Channel>, name: &VmId) -> Option<Self> {
        let request = ListVmsRequest { tenant: name.tenant().to_string(), stale: false };
        Self::among(&vms.list(call(request)).await.ok()?.get_ref().vms, name)
    }

    /// The first healthy replica, or else the first that runs, or else the first; and a line that names it.
    fn choose(&self) -> Option<(VmId, String)> {
        let rank = |vm: &v1::Vm| (vm.status() != VmStatus::Healthy, vm.running_generation.is_none());
        let (id, vm) = self.replicas.iter().min_by_key(|(_, vm)| rank(vm))?;
        let line = match vm.status() {
            VmStatus::Healthy => format!("using {id}, the first healthy replica of {}", self.name),
            _ => format!("using {id} ({}); no replica of {} is healthy", vm.status().label(), self.name),
        };
        Some((id.clone(), line))
    }

    fn views(&self) -> impl Iterator<Item = Vm> {
        self.replicas.iter().map(|(_, vm)| Vm::from(vm.clone()))
    }
}

/// Replaces the name of a group with that of one replica, and returns a line that says which.
pub(super) async fn choose_replica(mut vms: VmServiceClient<Channel>, name: &mut VmId) -> Option<String> {
    let known = vms.get(call(GetVmRequest { vm: name.to_string(), stale: true })).await;
    if known.err()?.code() != Code::NotFound {
        return None;
    }
    let (replica, line) = Group::find(vms, name).await?.choose()?;
    *name = replica;
    Some(line)
}

pub(super) async fn run(
    session: &mut Session<'_>,
    mut command: VmCommand,
    group: &Group,
) -> Result<(), Failure> {
    match &mut command {
        VmCommand::Show { .. } => return show(session, group),
        VmCommand::History { .. } => return history(session, group),
        VmCommand::Explain { stale, .. } => return explain(session, group, stale.stale).await,
        VmCommand::Logs(args) => return logs::run(session, args, group).await,
        VmCommand::Start(args) | VmCommand::Stop { change: args, .. } | VmCommand::Restart(args) => {
            args.names_group = true;
        }
        VmCommand::Delete(args) => args.change.names_group = true,
        VmCommand::Diff(args) => use_one(session, group, &mut args.vm.vm),
        VmCommand::Console { vm, .. } => use_one(session, group, &mut vm.vm),
        // These commands handle groups themselves.
        VmCommand::List(_) | VmCommand::HostKey { .. } | VmCommand::Rollback(_) | VmCommand::Guest(_) => {}
    }
    vm_action(session, &command).await
}

fn use_one(session: &mut Session<'_>, group: &Group, name: &mut VmId) {
    if let Some((replica, line)) = group.choose() {
        session.reporter.line(line);
        *name = replica;
    }
}

/// Writes `{"group": NAME, "vms": […]}`, with the JSON that the command prints for each replica.
pub(super) fn write_json<T: Serialize>(out: &mut dyn Write, group: &Group, vms: &[T]) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Replicas<'a, T> {
        group: &'a VmId,
        vms: &'a [T],
    }
    json::write(out, &Replicas { group: &group.name, vms })
}

fn show(session: &mut Session<'_>, group: &Group) -> Result<(), Failure> {
    let vms: Vec<Vm> = group.views().collect();
    let out = &mut *session.out;
    if session.format == Format::Json {
        return write_json(out, group, &vms);
    }
    let healthy = vms.iter().filter(|vm| vm.status == "healthy").count();
    out.field("Group", &group.name)?;
    out.field("Status", format_args!("{healthy} of {} healthy", count(vms.len(), "replica")))?;
    writeln!(out)?;
    Ok(text::vm_table(out, &vms, text::has_addresses(&vms)).write(out)?)
}

fn history(session: &mut Session<'_>, group: &Group) -> Result<(), Failure> {
    let histories: Vec<History> = group.views().map(History::from).collect();
    if session.format == Format::Json {
        return write_json(session.out, group, &histories);
    }
    for (index, history) in histories.iter().enumerate() {
        writeln!(session.out, "{}{}:", if index == 0 { "" } else { "\n" }, history.vm)?;
        crate::output::history::history(session.out, history)?;
    }
    Ok(())
}

async fn explain(session: &mut Session<'_>, group: &Group, stale: bool) -> Result<(), Failure> {
    let mut responses = Vec::new();
    for (id, _) in &group.replicas {
        let response = session.vms().explain(call(ExplainVmRequest { vm: id.to_string(), stale })).await?;
        responses.push(Explanation::from(response.into_inner()));
    }
    if session.format == Format::Json {
        return write_json(session.out, group, &responses);
    }
    for (index, response) in responses.iter().enumerate() {
        if index > 0 {
            writeln!(session.out)?;
        }
        explanation(session.out, response)?;
    }
    Ok(())
}
