//! Finds the scheduled backups that may fail while their VM runs, because QEMU does not copy their volumes, and the updates
//! that copy volumes while their VM is stopped. Both depend on the file system of the host.

use std::collections::BTreeMap;

use blixard_model::codec::HasBacking;
use blixard_model::definition::{Hypervisor, VmKind, VolumeKind};
use blixard_model::{Backing, Definition, NodeId, VmId};

use crate::deploy::unkept_files::restarts;
use crate::deploy::validate::ValidatedVm;
use crate::model::{ClusterState, Volume};
use crate::scheduler::rules::host::{self, HostRequirement};

/// The volumes of a VM that its host must copy while the guest runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveCopy {
    pub vm: VmId,
    /// The `image` of each.
    pub images: Vec<String>,
    /// The hosts on which the VM may run, with their names.
    pub hosts: Vec<(NodeId, String)>,
    /// See [`lacks_socket`].
    pub lacks_socket: bool,
}

/// For each host that has answered, why it cannot copy or use an `image`.
pub type Obstacles = BTreeMap<NodeId, BTreeMap<String, String>>;

/// Whether copying the volumes of the running guest needs a control socket, and the runner seems to have none.
pub fn lacks_socket(spec: &Definition) -> bool {
    let volumes: Vec<_> = spec.volumes_of(VolumeKind::Local).map(|(_, volume)| volume).collect();
    let needs_socket = volumes.len() > 1 || volumes.iter().any(|volume| !volume.backing.is_directory());
    // microvm.nix shuts a guest down through the socket.
    let has_socket =
        if spec.hypervisor == Hypervisor::Qemu { !spec.runner.lacks_qmp } else { spec.can_shutdown };
    needs_socket && !has_socket
}

/// `state` is the result of [`ClusterState::before_checks`].
pub fn of(state: &ClusterState, vms: &[ValidatedVm]) -> Vec<LiveCopy> {
    let live_copy = |validated @ ValidatedVm { vm, spec, definition, .. }: &ValidatedVm| {
        let is_scheduled = definition.backup.as_ref().is_some_and(|backup| backup.schedule.is_some());
        let lacks_socket = lacks_socket(spec);
        let images: Vec<String> = spec
            .volumes_of(VolumeKind::Local)
            .map(|(_, volume)| volume)
            .filter(|volume| volume.backing.is_directory() || spec.hypervisor != Hypervisor::Qemu)
            .map(|volume| volume.image())
            .collect();
        if !is_scheduled || spec.kind != VmKind::Service || images.is_empty() && !lacks_socket {
            return None;
        }
        Some(LiveCopy { vm: vm.clone(), images, lacks_socket, hosts: possible_hosts(state, validated) })
    };
    vms.iter().filter_map(live_copy).collect()
}

/// The large volumes that the default of `update.rollbackData` copies in this deployment, unless their host can clone them.
pub fn of_updates(state: &ClusterState, vms: &[ValidatedVm]) -> Vec<LiveCopy> {
    const LARGE_MIB: u64 = 4096;
    let update_copy = |next: &ValidatedVm| {
        let is_copied = |volume: &&Volume| {
            let is_large =
                volume.backing().size_mib(volume.size_mib).is_none_or(|size_mib| size_mib > LARGE_MIB);
            is_large && (volume.backing().is_directory() || !next.definition.runner.opens_overlays)
        };
        let volumes = state.volumes_of(&next.vm).map(|(_, volume)| volume).filter(is_copied);
        let images: Vec<_> = volumes.map(|volume| volume.image.clone()).collect();
        if images.is_empty() || !next.definition.update.auto_rollback_data || !restarts(state, next) {
            return None;
        }
        let hosts = possible_hosts(state, next);
        Some(LiveCopy { vm: next.vm.clone(), images, lacks_socket: false, hosts })
    };
    vms.iter().filter_map(update_copy).collect()
}

/// The hosts on which a VM may run, with their names.
pub(super) fn possible_hosts(state: &ClusterState, vm: &ValidatedVm) -> Vec<(NodeId, String)> {
    let pinned = state.volumes_on(state.data_owner(&vm.vm), &vm.spec);
    let needs = HostRequirement::of(&vm.system, &vm.spec);
    let hosts = state.nodes.iter().filter(|(id, node)| {
        pinned.map_or_else(|| host::meets(node, &needs).is_ok(), |pinned| pinned == **id)
    });
    hosts.map(|(id, node)| (*id, node.name.to_string())).collect()
}

impl LiveCopy {
    pub fn update_warning(&self, obstacles: &Obstacles) -> Option<String> {
        let answers = || self.hosts.iter().filter_map(|(node, _)| obstacles.get(node));
        let has_obstacle = |image: &&String| answers().any(|found| found.contains_key(*image));
        let path = Backing::decode(self.images.iter().find(has_obstacle)?).path();
        Some(format!(
            "it is down while {path} is copied, so that a failed update can be reverted; to update without a copy, \
             set `update.rollbackData = false`"
        ))
    }

    pub fn warning(&self, obstacles: &Obstacles) -> Option<String> {
        let known = self.hosts.iter().find_map(|(node, name)| {
            let obstacle = self.images.iter().find_map(|image| obstacles.get(node)?.get(image))?;
            Some(format!("its scheduled backups would fail on {name}: {obstacle}"))
        });
        if known.is_none() && self.lacks_socket {
            let warning = "its scheduled backups fail while it runs, unless its hypervisor has a control socket; set `microvm.socket`";
            return Some(warning.to_owned());
        }
        let is_unknown =
            self.hosts.is_empty() || self.hosts.iter().any(|(node, _)| !obstacles.contains_key(node));
        let path = Backing::decode(self.images.first()?).path();
        let test = format!("test them with `blixard backup create {}`", self.vm);
        known.or_else(|| {
            is_unknown.then(|| {
                format!("its scheduled backups fail while it runs, unless {path} is on ZFS or btrfs; {test}")
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::vm;

    #[test]
    fn update_warns_only_if_its_host_cannot_clone() {
        let hosts = vec![(NodeId(1), "n1".to_owned())];
        let copy = LiveCopy { vm: vm("db"), images: vec!["data.img".to_owned()], hosts, lacks_socket: false };
        assert_eq!(copy.update_warning(&[(NodeId(1), [].into())].into()), None);
        let obstacles = [(NodeId(1), [("data.img".to_owned(), String::new())].into())].into();
        assert!(copy.update_warning(&obstacles).unwrap().starts_with("it is down while data.img is copied"));
    }

    #[test]
    fn missing_socket_is_a_warning_on_any_host() {
        let copy = LiveCopy { vm: vm("db"), images: Vec::new(), hosts: Vec::new(), lacks_socket: true };
        assert!(copy.warning(&Obstacles::new()).unwrap().ends_with("set `microvm.socket`"));
    }

    #[test]
    fn only_a_host_that_can_copy_every_volume_spares_the_warning() {
        let hosts = vec![(NodeId(1), "n1".to_owned())];
        let images = vec!["/tank/a/".to_owned(), "/srv/b/".to_owned()];
        let copy = LiveCopy { vm: vm("wiki"), images, hosts, lacks_socket: false };
        let answer = |image: &str| {
            Obstacles::from([(NodeId(1), [(image.to_owned(), "it is on ext4".to_owned())].into())])
        };
        assert_eq!(copy.warning(&answer("/other/")), None);
        assert_eq!(
            copy.warning(&answer("/srv/b/")).unwrap(),
            "its scheduled backups would fail on n1: it is on ext4"
        );
        assert!(copy.warning(&Obstacles::new()).unwrap().contains("unless /tank/a is on ZFS or btrfs"));
    }
}
