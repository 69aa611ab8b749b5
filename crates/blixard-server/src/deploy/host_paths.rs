//! Asks hosts about their file systems: which paths would fail a start or a backup, which already have data, and which files
//! their guests have only in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_api::v1::{CheckPathsRequest, CheckPathsResponse};
use blixard_core::deploy::generated_secrets::NewVolume;
use blixard_core::deploy::host_paths::NewPaths;
use blixard_core::deploy::live_copies::{LiveCopy, Obstacles};
use blixard_core::deploy::notes::Notes;
use blixard_core::deploy::unkept_files::EndingGuest;
use blixard_model::{NodeId, VmId};
use futures_util::StreamExt as _;

use super::data::HOSTS_AT_ONCE;
use super::{DeployError, Resolved};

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
    async fn ask(&self, node: NodeId, request: CheckPathsRequest) -> Option<(NodeId, CheckPathsResponse)> {
        let asked = async { self.hosts.data_of(node).await.ok()?.check_paths(request).await.ok() };
        Some((node, tokio::time::timeout(TIMEOUT, asked).await.ok()??.into_inner()))
    }

    async fn ask_all(
        &self,
        requests: BTreeMap<NodeId, CheckPathsRequest>,
    ) -> BTreeMap<NodeId, CheckPathsResponse> {
        let asked: Vec<_> = requests.into_iter().map(|(node, request)| self.ask(node, request)).collect();
        let answers: Vec<_> =
            futures_util::stream::iter(asked).buffer_unordered(HOSTS_AT_ONCE).collect().await;
        answers.into_iter().flatten().collect()
    }

    async fn obstacles(&self, questions: Questions, for_start: bool) -> Obstacles {
        let request = |Question { images, links }| CheckPathsRequest {
            images: images.into_iter().collect(),
            for_start,
            links: links.into_iter().collect(),
            ..CheckPathsRequest::default()
        };
        let requests = questions.0.into_iter().map(|(node, question)| (node, request(question))).collect();
        let answers = self.ask_all(requests).await.into_iter();
        answers.map(|(node, answer)| (node, answer.obstacles.into_iter().collect())).collect()
    }

    /// The VMs of the volumes for which some host has data.
    pub(super) async fn occupied(&self, volumes: &[NewVolume]) -> Result<BTreeSet<VmId>, DeployError> {
        let mut requests: BTreeMap<NodeId, CheckPathsRequest> = BTreeMap::new();
        for volume in volumes {
            for node in &volume.hosts {
                let request = requests.entry(*node).or_default();
                request.new_volumes.insert(volume.id.to_string(), volume.image.clone());
            }
        }
        let answers = self.ask_all(requests).await;
        let mut occupied = BTreeSet::new();
        for NewVolume { id, hosts, .. } in volumes {
            for node in hosts {
                let Some(answer) = answers.get(node) else {
                    let node = self.server.state.read(|state| state.name_of(*node));
                    return Err(DeployError::UncheckedHost { vm: id.vm.clone(), node });
                };
                if answer.occupied.contains(&id.to_string()) {
                    occupied.insert(id.vm.clone());
                }
            }
        }
        Ok(occupied)
    }

    pub(super) async fn find_unkept_files(&self, guests: &[EndingGuest], notes: &mut Notes) {
        let mut requests: BTreeMap<NodeId, CheckPathsRequest> = BTreeMap::new();
        for guest in guests {
            requests.entry(guest.host).or_default().guests.push(guest.instance.to_string());
        }
        let answers = self.ask_all(requests).await;
        for guest in guests {
            let unkept =
                answers.get(&guest.host).and_then(|answer| answer.unkept.get(&guest.instance.to_string()));
            if let Some(loss) = unkept.and_then(|unkept| guest.loss(&unkept.paths)) {
                notes.require_consent(&guest.vm, &loss);
            }
        }
    }

    pub(super) async fn warn_of_copies(&self, backups: &[LiveCopy], updates: &[LiveCopy], notes: &mut Notes) {
        let mut questions = Questions::default();
        for copy in backups.iter().chain(updates) {
            questions.add(&copy.hosts, &copy.images, &[]);
        }
        let obstacles = self.obstacles(questions, false).await;
        let of_backups = backups.iter().filter_map(|copy| Some((&copy.vm, copy.warning(&obstacles)?)));
        let of_updates = updates.iter().filter_map(|copy| Some((&copy.vm, copy.update_warning(&obstacles)?)));
        for (vm, warning) in of_backups.chain(of_updates) {
            notes.warn(vm, &warning);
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
