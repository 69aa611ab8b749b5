//! Warns of starts and scheduled backups that would fail because of a path. Only a host knows its file systems.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_api::v1::CheckPathsRequest;
use blixard_core::deploy::host_paths::NewPaths;
use blixard_core::deploy::live_copies::{LiveCopy, Obstacles};
use blixard_core::deploy::notes::Notes;
use blixard_types::NodeId;
use futures_util::StreamExt as _;

use super::Resolved;
use super::data::HOSTS_AT_ONCE;

/// How long a deployment waits for one host.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The images and links about which each host is asked.
#[derive(Default)]
struct Questions(BTreeMap<NodeId, Question>);

#[derive(Default)]
struct Question {
    images: BTreeSet<String>,
    links: BTreeSet<String>,
}

impl Questions {
    fn add(&mut self, hosts: &[(NodeId, String)], images: &[String], links: &[String]) {
        if images.is_empty() && links.is_empty() {
            return;
        }
        for (node, _) in hosts {
            let question = self.0.entry(*node).or_default();
            question.images.extend(images.iter().cloned());
            question.links.extend(links.iter().cloned());
        }
    }
}

impl Resolved {
    /// `None` if the host does not say.
    async fn obstacles_on(
        &self,
        node: NodeId,
        request: CheckPathsRequest,
    ) -> Option<BTreeMap<String, String>> {
        let asked = async { self.hosts.data_of(node).await.ok()?.check_paths(request).await.ok() };
        Some(tokio::time::timeout(TIMEOUT, asked).await.ok()??.into_inner().obstacles.into_iter().collect())
    }

    async fn obstacles(&self, questions: Questions, for_start: bool) -> Obstacles {
        let mut asked = Vec::new();
        for (node, Question { images, links }) in questions.0 {
            let request = CheckPathsRequest {
                images: images.into_iter().collect(),
                for_start,
                links: links.into_iter().collect(),
            };
            asked.push(async move { Some((node, self.obstacles_on(node, request).await?)) });
        }
        let answers: Vec<_> =
            futures_util::stream::iter(asked).buffer_unordered(HOSTS_AT_ONCE).collect().await;
        answers.into_iter().flatten().collect()
    }

    pub(super) async fn warn_of_live_copies(&self, copies: &[LiveCopy], notes: &mut Notes) {
        let mut questions = Questions::default();
        for copy in copies {
            questions.add(&copy.hosts, &copy.images, &[]);
        }
        let obstacles = self.obstacles(questions, false).await;
        for copy in copies {
            if let Some(warning) = copy.warning(&obstacles) {
                notes.warn(&copy.vm, &warning);
            }
        }
    }

    pub(super) async fn warn_of_new_paths(&self, all: &[NewPaths], notes: &mut Notes) {
        let mut questions = Questions::default();
        for paths in all {
            questions.add(&paths.hosts, &paths.images, &paths.links);
        }
        let obstacles = self.obstacles(questions, true).await;
        for paths in all {
            for warning in paths.warnings(&obstacles) {
                notes.warn(&paths.vm, &warning);
            }
        }
    }
}
