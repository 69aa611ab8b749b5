//! The identities of data, and the copies that a command would drop. An older daemon has neither, so that is no error.

use std::collections::BTreeSet;

use blixard_api::v1::data_identities::entry::Image;
use blixard_api::v1::{DataIdentities, ListSnapshotsRequest, ListVolumesRequest, Snapshot};
use blixard_view::one_line;

use crate::compatibility::lacks_method;
use crate::error::Result;
use crate::session::{Session, call};

pub(crate) struct Identities(pub(crate) DataIdentities);

impl Identities {
    /// Called after the list that it completes, so the server's own state is recent enough.
    pub(crate) async fn read(session: &Session<'_>) -> Self {
        let request = ListVolumesRequest { tenant: String::new(), stale: true };
        Self(
            session
                .volumes()
                .list_identities(call(request))
                .await
                .map(tonic::Response::into_inner)
                .unwrap_or_default(),
        )
    }

    pub(crate) fn of_volume(&self, volume: &str, instance: u64) -> Option<String> {
        let mut entries = self.0.entries.iter().filter(|own| own.image == Some(Image::Instance(instance)));
        entries.find(|own| volume.split_once(':') == Some((&own.vm, &own.volume))).map(|own| own.data.clone())
    }

    pub(crate) fn of_snapshot(&self, snapshot: &Snapshot) -> Vec<String> {
        let image = Some(Image::Snapshot(snapshot.name.clone()));
        let entries = self.0.entries.iter().filter(|own| own.vm == snapshot.vm && own.image == image);
        entries.map(|own| own.data.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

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
