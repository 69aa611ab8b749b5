//! The copies that a command would drop. An older daemon has none, so that is no error.

use blixard_api::v1::{ListSnapshotsRequest, Snapshot};
use blixard_view::one_line;

use crate::compatibility::lacks_method;
use crate::error::Result;
use crate::session::{Session, call};

/// The snapshots that are not being deleted.
pub(crate) async fn snapshots(session: &Session<'_>) -> Result<Vec<Snapshot>> {
    match session.snapshots().list(call(ListSnapshotsRequest::default())).await {
        Err(status) if lacks_method(&status) => Ok(Vec::new()),
        listed => Ok(listed?.into_inner().snapshots.into_iter().filter(|own| !own.deleting).collect()),
    }
}

/// Describes each snapshot and abandoned volume on a node.
pub(crate) async fn on_node(session: &Session<'_>, node: &str) -> Result<Vec<String>> {
    let snapshots = snapshots(session).await?.into_iter().filter(|own| own.node == node);
    let volumes = super::volume::read_all(session, None, false).await?.volumes.into_iter();
    let abandoned = volumes.filter(|own| own.node == node && own.status == "abandoned");
    let abandoned =
        abandoned.map(|own| format!("the abandoned instance {} of volume {}", own.instance, own.volume));
    Ok(snapshots
        .map(|own| format!("snapshot {} of {}", own.name, own.vm))
        .chain(abandoned)
        .map(|text| one_line(&text))
        .collect())
}
