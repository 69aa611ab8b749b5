//! `blixard vm list`, `show` and `history`.

use std::collections::BTreeMap;
use std::io::Write as _;

use blixard_proto::v1::vm_service_client::VmServiceClient;
use blixard_proto::v1::{self, GetVmRequest, ListVmsRequest};
use blixard_types::{TenantName, VmId};

use super::{Session, call, node, write_names};
use crate::args::selector::Selector;
use crate::args::vm::ListArgs;
use crate::connect::Channel;
use crate::error::{ErrorKind, Failure};
use crate::output::history::{self, History};
use crate::output::json::{self, ReadAt, Vm, Vms};
use crate::output::{Format, spec, text};

/// Reads the VMs of one tenant, or of all.
pub(super) async fn read_all(
    session: &Session<'_>,
    tenant: Option<&TenantName>,
    stale: bool,
) -> Result<Vms, Failure> {
    let tenant = tenant.map(ToString::to_string).unwrap_or_default();
    let response = session.vms().list(call(ListVmsRequest { tenant, stale })).await?.into_inner();
    let read = ReadAt::new(response.incarnation, response.revision);
    Ok(Vms { vms: response.vms.into_iter().map(Vm::from).collect(), read })
}

async fn read_filtered(session: &Session<'_>, args: &ListArgs) -> Result<Vms, Failure> {
    let mut list = read_all(session, args.tenant.as_ref(), args.stale.stale).await?;
    if let Some(name) = &args.node {
        // If no VM matches the node filter by name, look the node up: the filter may be a node ID, a node without VMs,
        // or a typo.
        let is_known = list.vms.iter().any(|vm| vm.node.as_ref() == Some(name));
        let name =
            if is_known { name.clone() } else { node::find(session, name, args.stale.stale).await?.node };
        // Leave out pending VMs. They are on no node, and their `node` field is only the last node that it ran on.
        list.vms.retain(|vm| vm.node.as_ref() == Some(&name) && vm.status != "pending");
    }
    if let Some(group) = args.group.as_ref().map(ToString::to_string) {
        list.vms.retain(|vm| vm.group.as_ref() == Some(&group));
    }
    list.vms.retain(|vm| {
        args.status.as_ref().is_none_or(|status| vm.status == status)
            && Selector::all_match(&args.labels.selector, &spec::labels(&vm.spec))
    });
    Ok(list)
}

pub(super) async fn list(session: &mut Session<'_>, args: &ListArgs) -> Result<(), Failure> {
    let list = read_filtered(session, args).await?;
    let names = list.vms.iter().map(|vm| &vm.vm);
    session.print_list(&list, names, "no VMs", |out| {
        text::vm_table(out, &list.vms, text::has_addresses(&list.vms)).write(out)
    })
}

/// Prints the list of VMs, and then each VM that changes. A VM that leaves the list is printed with the status `gone`.
///
/// This polls, because a pending VM's reason changes without an event.
pub(super) async fn watch(session: &mut Session<'_>, args: &ListArgs) -> Result<(), Failure> {
    let mut vms = read_filtered(session, args).await?.vms;
    // The heading is printed once, so the columns must not change afterwards.
    let with_addresses = text::has_addresses(&vms);
    if session.format == Format::Table && !session.quiet {
        text::vm_table(session.out, &vms, with_addresses).write_heading(session.out)?;
    }
    let mut previous = BTreeMap::new();
    loop {
        write_changes(session, &vms, &previous, with_addresses)?;
        previous = vms.into_iter().filter(|vm| vm.status != GONE).map(|vm| (vm.vm.clone(), vm)).collect();
        tokio::time::sleep(session.poll_interval).await;
        vms = read_filtered(session, args).await?.vms;
        let mut gone: BTreeMap<&String, &Vm> = previous.iter().collect();
        for vm in &vms {
            gone.remove(&vm.vm);
        }
        vms.extend(gone.into_values().map(|vm| Vm { status: GONE, reason: None, ..vm.clone() }));
    }
}

const GONE: &str = "gone";

fn write_changes(
    session: &mut Session<'_>,
    vms: &[Vm],
    previous: &BTreeMap<String, Vm>,
    with_addresses: bool,
) -> Result<(), Failure> {
    let is_changed = |vm: &&Vm| previous.get(&vm.vm) != Some(*vm);
    let mut changed = vms.iter().filter(is_changed);
    match session.format {
        Format::Json => changed.try_for_each(|vm| json::write_line(session.out, vm))?,
        Format::Table if session.quiet => write_names(session.out, changed.map(|vm| &vm.vm))?,
        Format::Table => {
            let table = text::vm_table(session.out, vms, with_addresses);
            table.write_rows(session.out, |index| vms.get(index).is_some_and(|vm| is_changed(&vm)))?;
        }
    }
    Ok(session.out.flush()?)
}

pub(super) async fn show(session: &mut Session<'_>, vm: &VmId, stale: bool) -> Result<(), Failure> {
    let vm = Vm::from(get(session, vm, stale).await?);
    session.print(&vm, |out| text::vm(out, &vm))
}

pub(super) async fn history(session: &mut Session<'_>, vm: &VmId) -> Result<(), Failure> {
    let history = History::from(Vm::from(get(session, vm, false).await?));
    session.print(&history, |out| history::history(out, &history))
}

/// Adds a hint to a "not found" error if another tenant has a VM of the same name.
pub(super) async fn with_similar_names(
    vms: VmServiceClient<Channel>,
    vm: &VmId,
    failure: Failure,
) -> Failure {
    if failure.kind != ErrorKind::NotFound {
        return failure;
    }
    hint_similar_names(&list_for_lookup(vms, false).await, vm, failure)
}

/// Lists all VMs to explain a name that was not found. The list is empty if the call fails.
pub(super) async fn list_for_lookup(mut vms: VmServiceClient<Channel>, stale: bool) -> Vec<v1::Vm> {
    let response = vms.list(call(ListVmsRequest { stale, ..ListVmsRequest::default() })).await;
    response.map(|response| response.into_inner().vms).unwrap_or_default()
}

/// Adds a hint that names the VMs and groups of other tenants with the same name.
pub(super) fn hint_similar_names(vms: &[v1::Vm], vm: &VmId, failure: Failure) -> Failure {
    let has_same_name = |other: &String| other.rsplit('/').next() == Some(vm.name().as_str());
    let names = vms.iter().flat_map(|other| [other.vm.clone(), other.group.clone()]);
    let mut others: Vec<String> = names.filter(has_same_name).collect();
    others.dedup();
    // The VM exists, so something else was not found, such as a generation.
    if others.contains(&vm.to_string()) {
        return failure;
    }
    if others.is_empty() { failure } else { failure.hint(format!("did you mean {}?", others.join(", "))) }
}

pub(super) async fn get(session: &Session<'_>, vm: &VmId, stale: bool) -> Result<v1::Vm, Failure> {
    Ok(session.vms().get(call(GetVmRequest { vm: vm.to_string(), stale })).await?.into_inner())
}
