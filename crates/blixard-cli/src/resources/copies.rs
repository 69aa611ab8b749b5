//! The copies that a command would drop.

use blixard_api::v1::{ListSnapshotsRequest, Snapshot};
use blixard_api::view::one_line;

use crate::error::Result;
use crate::session::{Session, call};

/// The snapshots that are not being deleted.
pub(crate) async fn snapshots(session: &Session<'_>) -> Result<Vec<Snapshot>> {
    let listed = session.snapshots().list(call(ListSnapshotsRequest::default())).await?.into_inner();
    Ok(listed.snapshots.into_iter().filter(|snapshot| !snapshot.deleting).collect())
}

/// Describes each snapshot and abandoned volume on a node.
pub(crate) async fn on_node(session: &Session<'_>, node: &str) -> Result<Vec<String>> {
    let snapshots = snapshots(session).await?.into_iter().filter(|snapshot| snapshot.node == node);
    let volumes = super::volume::read_all(session, None, false).await?.volumes.into_iter();
    let abandoned = volumes.filter(|volume| volume.node == node && volume.status == "abandoned");
    let abandoned = abandoned
        .map(|volume| format!("the abandoned instance {} of volume {}", volume.instance, volume.volume));
    Ok(snapshots
        .map(|snapshot| format!("snapshot {} of {}", snapshot.name, snapshot.vm))
        .chain(abandoned)
        .map(|text| one_line(&text))
        .collect())
}
