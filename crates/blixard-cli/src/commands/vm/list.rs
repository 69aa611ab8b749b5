//! `blixard vm list`.

use std::collections::BTreeMap;
use std::io::Write as _;

use blixard_api::v1::VmStatus;
use blixard_api::view::Label as _;
use blixard_model::{TenantName, VmId};
use clap::Args;

use crate::args::StaleArg;
use crate::args::selector::{Selector, SelectorArg};
use crate::error::Result;
use crate::output::{Format, json};
use crate::resources::vm::{Vm, Vms, read_all};
use crate::resources::{node, spec, vm_table};
use crate::session::{Session, write_names};

const GONE: &str = "gone";

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only list VMs of this tenant.
    #[arg(long, value_name = "TENANT")]
    pub(crate) tenant: Option<TenantName>,
    /// Only list VMs that are on this node or last ran there.
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
    /// Only list the replicas of this group.
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<VmId>,
    /// Only list VMs with this status.
    #[arg(long, value_name = "STATUS", value_parser = VmStatus::LABELS.to_vec())]
    pub(crate) status: Option<String>,
    #[command(flatten)]
    pub(crate) labels: SelectorArg,
    /// Keep running, and print each VM again when it changes.
    #[arg(short, long)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) stale: StaleArg,
}

async fn read_filtered(session: &Session<'_>, args: &ListArgs) -> Result<Vms> {
    let mut list = read_all(session, args.tenant.as_ref(), args.stale.stale).await?;
    if args.stale.stale
        && let Ok(health) = crate::resources::status::health(session, false).await
    {
        crate::resources::vm::correct_stale(&mut list.vms, &health);
    }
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

pub(super) async fn run(session: &mut Session<'_>, args: &ListArgs) -> Result {
    let list = read_filtered(session, args).await?;
    let names = list.vms.iter().map(|vm| &vm.vm);
    session.print_list(&list, names, "no VMs", |out| vm_table::write(out, &list.vms))
}

/// Prints the list of VMs, and then each VM that changes. A VM that leaves the list is printed with the status `gone`.
///
/// This polls, because a pending VM's reason changes without an event.
pub(super) async fn watch(session: &mut Session<'_>, args: &ListArgs) -> Result {
    let mut vms = read_filtered(session, args).await?.vms;
    session.survive_restarts();
    // The heading is printed once, so the columns must not change afterwards.
    let with_addresses = vm_table::has_addresses(&vms);
    if session.format == Format::Table && !session.quiet {
        vm_table::build(session.out, &vms, with_addresses).write_heading(session.out)?;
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

fn write_changes(
    session: &mut Session<'_>,
    vms: &[Vm],
    previous: &BTreeMap<String, Vm>,
    with_addresses: bool,
) -> Result {
    let is_changed = |vm: &&Vm| previous.get(&vm.vm) != Some(*vm);
    let mut changed = vms.iter().filter(is_changed);
    match session.format {
        Format::Json => changed.try_for_each(|vm| json::write_line(session.out, vm))?,
        Format::Table if session.quiet => write_names(session.out, changed.map(|vm| &vm.vm))?,
        Format::Table => {
            let table = vm_table::build(session.out, vms, with_addresses);
            table.write_rows(session.out, |index| vms.get(index).is_some_and(|vm| is_changed(&vm)))?;
        }
    }
    Ok(session.out.flush()?)
}
