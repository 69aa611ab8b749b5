//! Finds the paths of a host that a deployment begins to use. Only the host can tell whether a VM could start with them.

use std::collections::BTreeSet;

use blixard_model::{Backing, Definition, NodeId, VmId};

use super::live_copies::{Obstacles, possible_hosts};
use super::validate::ValidatedVm;
use crate::model::ClusterState;

/// The shares and images at absolute paths that are new to a VM, and its other needs that placement does not check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewPaths {
    pub vm: VmId,
    /// Each is encoded like a volume's `image`.
    pub images: Vec<String>,
    /// The host's interfaces for its macvtaps.
    pub links: Vec<String>,
    /// The hosts that do not allow the account that it names.
    pub refusing: Vec<String>,
    /// The hosts that allow them, with their names.
    pub hosts: Vec<(NodeId, String)>,
}

fn paths_of(spec: &Definition) -> BTreeSet<String> {
    let shares = spec.shares.iter().filter(|share| !share.is_store()).map(|share| share.backing());
    let directories = shares.filter(|backing| backing.is_in_place()).map(Backing::encode);
    directories.chain(spec.host_images().map(str::to_owned)).collect()
}

fn refuses_account(state: &ClusterState, node: NodeId, spec: &Definition) -> bool {
    let Some(account) = &spec.account else { return false };
    state.host_session(node).is_some_and(|session| !session.facts.settings().accounts.contains(account))
}

/// `state` is the result of [`ClusterState::before_checks`].
pub fn of(state: &ClusterState, vms: &[ValidatedVm]) -> Vec<NewPaths> {
    let new_paths = |vm: &ValidatedVm| {
        let used = state.target_spec_of(&vm.vm).map_or_default(paths_of);
        let images: Vec<_> = paths_of(&vm.spec).difference(&used).cloned().collect();
        let macvtaps = vm.spec.interfaces.iter().filter_map(|interface| interface.macvtap.as_ref());
        let links: Vec<_> = macvtaps.map(|macvtap| macvtap.link.clone()).collect();
        if images.is_empty() && links.is_empty() && vm.spec.account.is_none() {
            return None;
        }
        let hosts = possible_hosts(state, vm);
        let refusing = hosts.iter().filter(|(node, _)| refuses_account(state, *node, &vm.spec));
        let refusing = refusing.map(|(_, name)| name.clone()).collect();
        Some(NewPaths { vm: vm.vm.clone(), images, links, refusing, hosts })
    };
    vms.iter().filter_map(new_paths).collect()
}

impl NewPaths {
    /// One for each path that is an obstacle on some host. A unit of the host may still create it before the start.
    pub fn warnings(&self, obstacles: &Obstacles) -> Vec<String> {
        let warning = |image: &String| {
            let (host, obstacle) =
                self.hosts.iter().find_map(|(node, name)| Some((name, obstacles.get(node)?.get(image)?)))?;
            Some(format!("it cannot start on {host} with {}: {obstacle}", Backing::decode(image).path()))
        };
        let account = self
            .refusing
            .first()
            .map(|host| format!("it cannot start on {host}, whose `host.accounts` lacks its user and group"));
        self.images.iter().chain(&self.links).filter_map(warning).chain(account).collect()
    }
}
