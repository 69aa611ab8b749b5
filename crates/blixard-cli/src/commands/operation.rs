//! `blixard operation`.

use std::io;
use std::time::Duration;

use blixard_api::v1::{self, CancelOperationRequest, GetOperationRequest, ListOperationsRequest};
use blixard_api::view::{Label as _, age, one_line, operation_note, operation_status};
use blixard_model::VmId;
use clap::Subcommand;
use serde_json::json;

use crate::args::StaleArg;
use crate::args::time::parse_duration;
use crate::error::Result;
use crate::operation::{self, OperationWait};
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, or_nothing};
use crate::resources::operation::Operation;
use crate::session::{Session, call, request_id};

#[derive(Debug, Subcommand)]
pub(crate) enum OperationCommand {
    /// List the operations in progress, and then the recent ones.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard operation list shop/db")]
    List {
        /// Only list the operations of this VM.
        #[arg(value_name = "VM")]
        vm: Option<VmId>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Show an operation's progress until it has ended. The exit code is 8 unless it succeeds.
    #[command(after_help = "Example:\n  blixard operation wait 7")]
    Wait {
        /// The number from `blixard operation list`.
        #[arg(value_name = "ID")]
        id: u64,
        /// Exit with code 8 after this time, such as 10m. The operation continues.
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        timeout: Option<Duration>,
    },
    /// End an operation, and discard what it has copied.
    ///
    /// An operation that has begun to replace or keep images is committed, and can no longer be cancelled. The exception
    /// is a restore that has failed since: its VM returns to the data from before the restore.
    #[command(after_help = "Example:\n  blixard operation cancel 7")]
    Cancel {
        /// The number from `blixard operation list`.
        #[arg(value_name = "ID")]
        id: u64,
    },
}

pub(super) async fn run(session: &mut Session<'_>, command: OperationCommand) -> Result {
    let mut client = session.operations();
    match command {
        OperationCommand::List { vm, stale } => {
            let request =
                ListOperationsRequest { vm: vm.map_or_default(|vm| vm.to_string()), stale: stale.stale };
            let operations = client.list(call(request)).await?.into_inner().operations;
            let all: Vec<_> = operations.iter().cloned().map(Operation::from).collect();
            let ids = operations.iter().map(|operation| operation.id);
            session.print_list(&json!({ "operations": all }), ids, "no operations", |out| {
                write_table(out, &operations)
            })
        }
        OperationCommand::Wait { id, timeout } => {
            let found = client.get(call(GetOperationRequest { id, wait_ms: 0 })).await?.into_inner();
            operation::finish(session, found, OperationWait { no_wait: false, timeout }).await
        }
        OperationCommand::Cancel { id } => {
            let request = CancelOperationRequest { request_id: request_id()?, id };
            let ended = client.cancel(call(request)).await?.into_inner();
            let mut line = format!("{}: cancelled {} {id}", ended.vm, ended.kind().label());
            if ended.committed {
                line.push_str(&format!("; see what follows with `blixard operation list {}`", ended.vm));
            }
            session.print_line(&Operation::from(ended), line)
        }
    }
}

fn write_table(out: &mut Out<'_>, operations: &[v1::Operation]) -> io::Result<()> {
    let mut table = Table::new(["ID", "VM", "KIND", "STATUS", "NODE", "STARTED", "TIME", "BY", "NOTE"]);
    for operation in operations {
        let until = operation.ended_at_ms.unwrap_or_else(out.now_ms);
        table.row([
            operation.id.to_string(),
            operation.vm.clone(),
            operation.kind().label().to_owned(),
            operation_status(operation).to_owned(),
            or_nothing(some(&operation.node)),
            out.time(operation.started_at_ms),
            age(until.saturating_sub(operation.started_at_ms)),
            or_nothing(some(one_line(&operation.by))),
            one_line(&operation_note(operation)),
        ]);
    }
    table.wide_only(&["BY"]);
    table.write(out)
}
