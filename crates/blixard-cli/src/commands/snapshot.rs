//! `blixard snapshot`.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use blixard_api::v1::restore_snapshot_request::Source;
use blixard_api::v1::{self, CreateSnapshotRequest, DeleteSnapshotRequest, ListSnapshotsRequest};
use blixard_api::view::{Label as _, snapshot_note, snapshot_size};
use blixard_model::{SnapshotName, VmId};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::args::StaleArg;
use crate::error::{Failure, Result};
use crate::operation::restore::{self, RestoreArgs};
use crate::operation::{self, OperationWait, files};
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, list, or_nothing};
use crate::session::{Session, call, millis, request_id, waiting_call};

/// How long `snapshot delete` waits for the host.
const DELETE_WAIT: Duration = Duration::from_mins(1);

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Copy all local volumes of a VM at one instant, on their host.
    ///
    /// A QEMU guest keeps running. Other guests must be stopped. The snapshot has every write that the guest has synced,
    /// and counts against the host's disk and the tenant's quota.
    #[command(
        after_help = "Examples:\n  blixard snapshot create shop/db\n  blixard snapshot create shop/db before-import"
    )]
    Create {
        /// VM name: `tenant/name`, or `name` in your only tenant or in `default`.
        #[arg(value_name = "VM")]
        vm: VmId,
        /// The snapshot's name. Defaults to `manual-N`.
        #[arg(value_name = "NAME")]
        name: Option<SnapshotName>,
        #[command(flatten)]
        wait: OperationWait,
    },
    /// List snapshots, including those of deleted VMs.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard snapshot list shop/db")]
    List {
        /// Only list the snapshots of this VM.
        #[arg(value_name = "VM")]
        vm: Option<VmId>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// List a directory in a snapshot. A disk must have ext4.
    #[command(after_help = "Example:\n  blixard snapshot files shop/db before-import /var/lib/postgresql")]
    Files {
        #[command(flatten)]
        snapshot: SnapshotArg,
        /// An absolute path in the guest, or `VOLUME:/path`.
        #[arg(value_name = "PATH", default_value = "/", value_parser = files::guest_path)]
        path: String,
    },
    /// Copy a file or directory from a snapshot to this machine. A disk must have ext4.
    #[command(
        after_help = "Example:\n  blixard snapshot cp shop/web before-import /var/lib/shop/orders.db ."
    )]
    Cp {
        #[command(flatten)]
        snapshot: SnapshotArg,
        /// An absolute path in the guest, or `VOLUME:/path`.
        #[arg(value_name = "PATH", value_parser = files::guest_path)]
        path: String,
        /// The path of the copy, an existing directory to copy into, or `-` for standard output.
        #[arg(value_name = "TARGET")]
        target: PathBuf,
        /// Replace a file that exists.
        #[arg(long)]
        replace: bool,
    },
    /// Delete a snapshot, and wait until its host has removed it.
    #[command(visible_alias = "rm", after_help = "Example:\n  blixard snapshot delete shop/db before-import")]
    Delete {
        #[command(flatten)]
        snapshot: SnapshotArg,
        /// Confirm the deletion of the last copy of a deleted volume.
        #[arg(short = 'y', long, visible_alias = "yes")]
        confirm: bool,
        /// Return immediately.
        #[arg(long)]
        no_wait: bool,
    },
    /// Replace a VM's volumes with copies of a snapshot.
    ///
    /// The VM runs until the copies are complete, and then restarts. The replaced data is kept as another snapshot, and
    /// the volumes keep their current size.
    #[command(
        after_help = "Examples:\n  blixard snapshot restore shop/db before-import\n  blixard snapshot restore shop/db before-import --confirm"
    )]
    Restore {
        #[command(flatten)]
        snapshot: SnapshotArg,
        #[command(flatten)]
        restore: RestoreArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotArg {
    /// VM name: `tenant/name`, or `name` in your only tenant or in `default`.
    #[arg(value_name = "VM")]
    vm: VmId,
    /// The snapshot's name.
    #[arg(value_name = "NAME")]
    name: SnapshotName,
}

impl SnapshotArg {
    fn files(&self, path: String) -> v1::ReadFilesRequest {
        let source = Some(v1::BackupSource { vm: self.vm.to_string(), ..Default::default() });
        v1::ReadFilesRequest { source, snapshot: self.name.to_string(), path, ..Default::default() }
    }
}

pub(super) async fn run(session: &mut Session<'_>, command: SnapshotCommand) -> Result {
    let mut client = session.snapshots();
    match command {
        SnapshotCommand::Create { vm, name, wait } => {
            let name = name.map_or_default(|name| name.to_string());
            let request = CreateSnapshotRequest { request_id: request_id()?, vm: vm.to_string(), name };
            let begun = client.create(call(request)).await?.into_inner();
            operation::finish(session, begun, wait).await
        }
        SnapshotCommand::List { vm, stale } => {
            let request =
                ListSnapshotsRequest { vm: vm.map_or_default(|vm| vm.to_string()), stale: stale.stale };
            let snapshots = client.list(call(request)).await?.into_inner().snapshots;
            let json = json!({ "snapshots": snapshots.iter().map(snapshot_json).collect::<Vec<_>>() });
            let names = snapshots.iter().map(|snapshot| &snapshot.name);
            session.print_list(&json, names, "no snapshots", |out| write_table(out, &snapshots))
        }
        SnapshotCommand::Files { snapshot, path } => files::list(session, snapshot.files(path)).await,
        SnapshotCommand::Cp { snapshot, path, target, replace } => {
            files::copy(session, snapshot.files(path), &target, replace).await
        }
        SnapshotCommand::Delete { snapshot, confirm, no_wait } => {
            delete(session, &snapshot, confirm, no_wait).await
        }
        SnapshotCommand::Restore { snapshot: SnapshotArg { vm, name }, restore } => {
            session.announce_target();
            restore::from_snapshot(session, &vm, Source::Snapshot(name.to_string()), restore).await
        }
    }
}

async fn delete(
    session: &mut Session<'_>,
    SnapshotArg { vm, name }: &SnapshotArg,
    confirm: bool,
    no_wait: bool,
) -> Result {
    let wait = if no_wait { Duration::ZERO } else { DELETE_WAIT };
    let request = DeleteSnapshotRequest {
        request_id: request_id()?,
        vm: vm.to_string(),
        name: name.to_string(),
        wait_ms: millis(wait),
        confirm,
    };
    session.survive_restarts();
    let response = session.snapshots().delete(waiting_call(request, wait)).await?.into_inner();
    if !response.gone && !no_wait {
        let problem = format!("snapshot {name} of {vm} has not been removed yet by {}", response.node);
        let hint = "the deletion continues in the background, and waits while the file system of a share is not mounted; check it with `blixard snapshot list`";
        return Err(Failure::unfinished(problem).hint(hint));
    }
    let verb = if response.gone { "deleted" } else { "deleting" };
    session.print_line(
        &json!({ "vm": vm, "name": name, "gone": response.gone }),
        format_args!("{vm}: {verb} snapshot {name}"),
    )
}

fn snapshot_json(snapshot: &v1::Snapshot) -> Value {
    json!({
        "vm": snapshot.vm,
        "name": snapshot.name,
        "node": snapshot.node,
        "takenAtMs": snapshot.taken_at_ms,
        "generation": snapshot.generation,
        "volumes": snapshot.volumes,
        // Counts 1 MiB for each of `shares`, whose size is unknown.
        "sizeMib": snapshot.size_mib,
        "shares": snapshot.shares,
        "reason": snapshot.reason().label(),
        "by": some(&snapshot.by),
        "deleting": snapshot.deleting,
        "data": identities(snapshot),
        "cluster": some(&snapshot.cluster),
    })
}

/// The distinct identities of a snapshot's data.
fn identities(snapshot: &v1::Snapshot) -> Vec<String> {
    snapshot.data.values().cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

fn write_table(out: &mut Out<'_>, snapshots: &[v1::Snapshot]) -> io::Result<()> {
    let mut table = Table::new([
        "VM",
        "SNAPSHOT",
        "TAKEN",
        "GENERATION",
        "SIZE",
        "NODE",
        "VOLUMES",
        "DATA",
        "CLUSTER",
        "NOTE",
    ]);
    for snapshot in snapshots {
        table.row([
            snapshot.vm.clone(),
            snapshot.name.clone(),
            out.time(snapshot.taken_at_ms),
            or_nothing(snapshot.generation),
            snapshot_size(snapshot),
            snapshot.node.clone(),
            list(&snapshot.volumes, ","),
            list(&identities(snapshot), ","),
            "this".to_owned(),
            snapshot_note(snapshot).to_owned(),
        ]);
    }
    table.wide_only(&["VOLUMES", "CLUSTER"]);
    table.write(out)
}
