//! `blixard volume copy`.

use blixard_api::v1::CopyVolumesRequest;
use blixard_model::{NodeName, SnapshotName, VmId};
use clap::Args;

use super::VolumesOf;
use crate::error::Result;
use crate::operation::restore::{self, RestoreArgs};
use crate::session::{Session, call, request_id};

#[derive(Debug, Args)]
pub(crate) struct CopyVolumesArgs {
    /// The VM to copy from, or one of its volumes: `vm`, `tenant/vm` or `vm:volume`.
    #[arg(value_name = "VM[:VOLUME]")]
    source: VolumesOf,
    /// The VM that gets the data. It need not be deployed yet.
    #[arg(value_name = "VM")]
    target: VmId,
    /// Copy this snapshot, instead of the current data.
    #[arg(long, value_name = "NAME")]
    snapshot: Option<SnapshotName>,
    /// The host that gets the data. Defaults to the host of the target's volumes.
    #[arg(long, value_name = "NODE")]
    node: Option<NodeName>,
    #[command(flatten)]
    restore: RestoreArgs,
}

pub(super) async fn run(session: &mut Session<'_>, args: CopyVolumesArgs) -> Result {
    session.announce_target();
    let request = CopyVolumesRequest {
        request_id: request_id()?,
        vm: args.target.to_string(),
        from_vm: args.source.vm.to_string(),
        volume: args.source.name.map_or_default(|name| name.to_string()),
        snapshot: args.snapshot.map_or_default(|name| name.to_string()),
        node: args.node.map_or_default(|name| name.to_string()),
        dry_run: args.restore.is_preview(),
    };
    session.survive_restarts();
    let begun = session.volumes().copy(call(request)).await?.into_inner();
    session.reporter.line(format_args!("{}: source of the copy", args.source.vm));
    restore::conclude(session, &args.target, begun, args.restore).await
}
