//! `blixard vm move`.

use std::io::Write as _;

use blixard_api::v1::{
    BackupStatusRequest, CancelOperationRequest, ListOperationsRequest, MoveMethod, MoveVmRequest,
    MoveVmResponse, OperationKind,
};
use blixard_api::view::{backups_left_behind, mebibytes, move_downtime, move_route, one_line};
use blixard_model::VmId;
use clap::Args;
use serde_json::json;

use crate::args::VmArg;
use crate::error::{ErrorKind, Failure, Result};
use crate::operation::{self, OperationWait};
use crate::output::json::some;
use crate::resources::operation::Operation;
use crate::session::{Session, call, request_id};

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// The target. By default the scheduler chooses one, and prefers a host that the VM can reach live.
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Move the guest with its memory, or not at all.
    #[arg(long, conflicts_with = "restart")]
    live: bool,
    /// Shut the guest down, and boot it on the target.
    #[arg(long)]
    restart: bool,
    /// Leave the files in the VM's writable shares behind. This also releases the VM from a lost host.
    #[arg(long, conflicts_with_all = ["live", "cancel"])]
    leave_directories: bool,
    /// Show where and how the VM would move, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// End the VM's move in progress. The VM stays on its host.
    #[arg(long, conflicts_with_all = ["to", "live", "restart", "dry_run", "no_wait", "timeout"])]
    cancel: bool,
    #[command(flatten)]
    wait: OperationWait,
}

pub(super) async fn run(session: &mut Session<'_>, args: &MoveArgs) -> Result {
    let vm = &args.vm.vm;
    if args.cancel {
        return cancel(session, vm).await;
    }
    if args.leave_directories {
        session.require_supported_cluster().await?;
    }
    let request = MoveVmRequest {
        request_id: request_id()?,
        vm: vm.to_string(),
        node: args.to.clone().unwrap_or_default(),
        live: (args.live || args.restart).then_some(args.live),
        dry_run: args.dry_run,
        leave_shares: args.leave_directories,
    };
    let MoveVmResponse { operation, why_not_live, size_mib } =
        session.operations().r#move(call(request)).await?.into_inner();
    let Some(operation) = operation else {
        let verb = if args.dry_run { "would be released" } else { "released" };
        let line = format!("{vm}: {verb} from its host, without the files of its shares");
        return session.print_line(&json!({ "vm": vm, "released": true, "dryRun": args.dry_run }), line);
    };
    let copied =
        if size_mib > 0 { format!("; its volumes have {}", mebibytes(size_mib)) } else { String::new() };
    let route = one_line(&format!("{}{copied}", move_route(&operation)));
    let explains = operation.method() != MoveMethod::Live && !why_not_live.is_empty() && !args.restart;
    let why = explains.then(|| format!("it cannot move live, because {}", one_line(&why_not_live)));
    let statuses = session.volume_backups().status(call(BackupStatusRequest { stale: true })).await;
    let statuses = statuses.map_or_default(|response| response.into_inner().vms);
    for warning in statuses.iter().filter(|status| status.vm == operation.vm).filter_map(backups_left_behind)
    {
        session.reporter.warning(one_line(&warning));
    }
    if args.dry_run {
        let downtime = move_downtime(&operation);
        let plan = json!({ "dryRun": true, "operation": Operation::from(operation), "whyNotLive": some(why_not_live) });
        return session.print(&plan, |out| {
            writeln!(out, "{vm}: would move {route}; downtime: {downtime}")?;
            why.iter().try_for_each(|why| writeln!(out, "{why}"))
        });
    }
    session.reporter.line(format_args!("{vm}: moving {route}"));
    if let Some(why) = why {
        session.reporter.line(why);
    }
    operation::finish(session, operation, args.wait).await
}

async fn cancel(session: &mut Session<'_>, vm: &VmId) -> Result {
    let request = ListOperationsRequest { vm: vm.to_string(), stale: false };
    let operations = session.operations().list(call(request)).await?.into_inner().operations;
    let open =
        operations.into_iter().find(|open| open.kind() == OperationKind::Move && open.ended_at_ms.is_none());
    let id = open.map(|open| open.id).ok_or_else(|| {
        Failure::new(ErrorKind::NotFound, format!("VM {vm} is not moving"))
            .hint(format!("run `blixard operation list {vm}` to see its recent moves"))
    })?;
    let request = CancelOperationRequest { request_id: request_id()?, id };
    let ended = session.operations().cancel(call(request)).await?.into_inner();
    let line = one_line(&format!("{vm}: cancelled move {id}; it stays on {}", ended.from_node));
    session.print_line(&Operation::from(ended), line)
}

/// The error for the name of a group.
pub(super) fn needs_replica(group: &VmId) -> Failure {
    Failure::usage(format!("{group} is a group, and its replicas move one by one"))
        .hint(format!("name one, such as {group}-0"))
}
