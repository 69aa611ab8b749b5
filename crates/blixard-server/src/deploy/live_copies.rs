//! Warns of scheduled backups that would fail whenever their VM runs. Only a host knows its file systems.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_api::v1::CheckLiveCopyRequest;
use blixard_core::deploy::live_copies::LiveCopy;
use blixard_core::deploy::notes::Notes;
use blixard_types::NodeId;
use futures_util::StreamExt as _;

use super::Resolved;
use super::data::HOSTS_AT_ONCE;

/// How long a deployment waits for one host.
const TIMEOUT: Duration = Duration::from_secs(15);

impl Resolved {
    /// `None` if the host does not say.
    async fn obstacles_on(
        &self,
        node: NodeId,
        images: BTreeSet<&String>,
    ) -> Option<BTreeMap<String, String>> {
        let request = CheckLiveCopyRequest { images: images.into_iter().cloned().collect() };
        let asked = async { self.hosts.data_of(node).await.ok()?.check_live_copy(request).await.ok() };
        Some(tokio::time::timeout(TIMEOUT, asked).await.ok()??.into_inner().obstacles.into_iter().collect())
    }

    pub(super) async fn warn_of_live_copies(&self, copies: &[LiveCopy], notes: &mut Notes) {
        let mut images: BTreeMap<NodeId, BTreeSet<&String>> = BTreeMap::new();
        for copy in copies.iter().filter(|copy| !copy.images.is_empty()) {
            for (node, _) in &copy.hosts {
                images.entry(*node).or_default().extend(&copy.images);
            }
        }
        let mut asked = Vec::new();
        for (node, images) in images {
            asked.push(async move { Some((node, self.obstacles_on(node, images).await?)) });
        }
        let answers: Vec<_> =
            futures_util::stream::iter(asked).buffer_unordered(HOSTS_AT_ONCE).collect().await;
        let obstacles = answers.into_iter().flatten().collect();
        for copy in copies {
            if let Some(warning) = copy.warning(&obstacles) {
                notes.warn(&copy.vm, &warning);
            }
        }
    }
}
