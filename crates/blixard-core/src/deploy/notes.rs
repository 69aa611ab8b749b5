//! Says what a deployment means for data: which volumes start empty, become unused or appear elsewhere in the guest, and which
//! shares nothing protects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use blixard_model::definition::{InterfaceKind, OnPartition, ShareProtocol, UpdateStrategy};
use blixard_model::text::one_line;
use blixard_model::{VmId, VolumeId, VolumeName};

use crate::data::state::{Operation, OperationKind, declares, volume_id};
use crate::deploy::validate::ValidatedVm;
use crate::deploy::{covered_paths, generated_secrets};
use crate::model::command::{DeployData, Note};
use crate::model::{ClusterState, Creation, VolumeDisposition, managed};
use crate::network::has_tap;

#[derive(Debug, Default)]
pub struct Notes {
    pub notes: Vec<Note>,
    /// The volumes that become unused, each with one that starts empty.
    pub displaced: BTreeMap<VolumeId, VolumeId>,
    pub empty: Vec<VolumeId>,
    /// The VMs that begin to use a path in place, which may be empty.
    pub adopting: BTreeSet<VmId>,
    /// The volumes that such a VM stops using.
    pub left_for_paths: Vec<VolumeId>,
    /// The warnings about data that a VM would start without. A deployment with any needs the user's consent.
    pub empty_starts: Vec<String>,
    unused: Vec<VolumeId>,
}

/// `state` is the result of [`ClusterState::before_checks`]. `absent` has the VMs that the flake no longer defines.
pub fn of(state: &ClusterState, vms: &[ValidatedVm], data: &DeployData, absent: &BTreeSet<VmId>) -> Notes {
    let mut found = Notes::default();
    for vm in vms {
        found.check_rename(state, vm, data);
        found.check_origin(state, vm);
        found.check_declaring_host(state, vm);
        found.check_volumes(state, vm);
        for text in covered_paths::of(state, vm).into_iter().chain(generated_secrets::renamed(state, vm)) {
            found.require_consent(&vm.vm, &text);
        }
        found.check_shares(state, vm);
        found.check_interfaces(vm);
    }
    let replaced = absent
        .iter()
        .filter(|id| state.rollouts.handovers.get(*id).is_none_or(|handover| handover.heir.is_none()));
    for id in replaced.filter(|id| state.data_owner(id) == *id) {
        found.check_absent_vm(state, id, vms, data.pruned.contains(id));
    }
    found.pair_volumes(state);
    found
}

/// Only the volume's host knows of an import.
fn starts_empty(volume: &VolumeId) -> Note {
    let text = format!("volume {} starts empty, unless it was imported", volume.name);
    Note { vm: volume.vm.clone(), text, is_warning: false }
}

impl Notes {
    /// Removes the notes that the VM's volumes start empty, because it waits for a decision instead.
    pub fn withdraw_empty_starts(&mut self, vm: &VmId) {
        let withdrawn: Vec<_> =
            self.empty.iter().filter(|volume| volume.vm == *vm).map(starts_empty).collect();
        self.notes.retain(|note| !withdrawn.contains(note));
    }

    fn inform(&mut self, vm: &VmId, text: &str) {
        self.notes.push(Note { vm: vm.clone(), text: one_line(text), is_warning: false });
    }

    pub fn warn(&mut self, vm: &VmId, text: &str) {
        self.notes.push(Note::warning(vm, one_line(text)));
    }

    /// Warns that a VM starts without data that exists, or may exist.
    pub fn require_consent(&mut self, vm: &VmId, text: &str) {
        self.empty_starts.push(format!("{vm}: {}", one_line(text)));
        self.warn(vm, text);
    }

    fn check_rename(&mut self, state: &ClusterState, vm: &ValidatedVm, data: &DeployData) {
        let ValidatedVm { vm: id, definition, .. } = vm;
        match (data.renames.get(id), state.renamed_to(id)) {
            (Some(old), _) if state.vms.contains_key(old) || state.has_data(old) => {
                let text =
                    format!("renamed from {old}, with its volumes, snapshots, backups and SSH host key");
                self.inform(id, &text);
            }
            // A further replica of a renamed group has no predecessor.
            (Some(old), _) if !definition.former_id().is_some_and(|group| state.holds_domains(&group)) => {
                self.warn(id, &format!("`renamedFrom` names {old}, which does not exist and has no data"));
            }
            (None, Some(heir)) if !state.vms.contains_key(id) => {
                let text =
                    format!("this name was renamed to {heir}, which keeps the data and the SSH host key");
                self.warn(id, &text);
            }
            _ => {}
        }
    }

    /// A host's guest may be a configuration too, so this is no refusal, unlike a change between two hosts.
    fn check_origin(&mut self, state: &ClusterState, validated: &ValidatedVm) {
        let ValidatedVm { vm: id, definition, out, .. } = validated;
        let Some(before) = state.target_spec_of(id) else { return };
        let deployed = state.vms.get(id).and_then(|vm| vm.target_generation());
        if deployed.is_some_and(|generation| generation.closure.root == *out) {
            return;
        }
        let change = match (before.runner.declared_in.clone(), &definition.runner.declared_in) {
            (Some(host), None) => format!("a definition of its own replaces the guest of the host {host}"),
            (None, Some(host)) => format!("the guest of the host {host} replaces a definition of its own"),
            _ => return,
        };
        self.warn(id, &format!("{change}, and takes its volumes; if they are different guests, rename one"));
    }

    /// Only a new guest starts on the node that declares it.
    fn check_declaring_host(&mut self, state: &ClusterState, validated: &ValidatedVm) {
        let ValidatedVm { vm: id, definition, .. } = validated;
        let Some(host) = &definition.runner.declared_in else { return };
        let before = state.target_spec_of(id).and_then(|spec| spec.runner.declared_in.clone());
        let Some(node) = state.placed_on(id) else { return };
        let is_other_node =
            state.nodes.iter().any(|(other, known)| *other != node && known.name.as_str() == host);
        if is_other_node && before.is_some_and(|before| before != *host) {
            let text = format!(
                "{host} now declares it, but it stays on {}, and keeps its taps there; run `blixard vm move {id} --to {host}`",
                state.name_of(node)
            );
            self.warn(id, &text);
        }
    }

    fn check_volumes(&mut self, state: &ClusterState, validated: &ValidatedVm) {
        let ValidatedVm { vm: id, spec, definition, .. } = validated;
        let owner = state.data_owner(id);
        let before = state.target_spec_of(owner);
        let mut used = BTreeSet::new();
        for (name, wanted) in managed(spec) {
            let Some((old, record)) = state.record_for(owner, spec, &name) else {
                let has_record = |other: &&VolumeName| state.volume_record(owner, other).is_some();
                if let Some(other) = state.names_of(owner, &name).find(has_record) {
                    self.warn(id, &format!("volume {name} was renamed to {other}, which keeps the data"));
                }
                if wanted.backing.is_in_place() {
                    let path = wanted.image();
                    self.inform(
                        id,
                        &format!("volume {name} uses {path} in place, with any data that is there"),
                    );
                    self.adopting.insert(id.clone());
                } else {
                    self.empty.push(VolumeId { vm: id.clone(), name });
                }
                continue;
            };
            used.insert(old);
            if record.made != Creation::Created && (owner, old) != (id, &name) {
                self.empty.push(volume_id(id, &name));
            }
            if *old != name {
                self.inform(id, &format!("volume {old} is renamed to {name}"));
            }
            let earlier = before.and_then(|before| before.volume(old));
            if before.is_some() && earlier.is_none() {
                let text = format!("volume {name} is used again, with the data from when it was last used");
                self.warn(id, &text);
            }
            if let Some(label) = earlier
                .and_then(|volume| volume.label)
                .filter(|label| wanted.label.is_some_and(|new| new != *label))
            {
                self.warn(id, &format!("the file system of volume {name} keeps its label, so the guest may not find it; set `label = {label:?}`"));
            }
            let mounted = state.mount_points(owner).remove(old);
            let mount_point = definition.volume(&name).and_then(|volume| volume.mount_point);
            if let Some((from, to)) =
                mounted.zip(mount_point).filter(|(from, to)| Path::new(from) != Path::new(to))
            {
                self.require_consent(id, &format!("the mount point of volume {name} changes from {from} to {to}, so {from} starts without its files"));
            }
        }
        let unused = state
            .volumes_of(owner)
            .filter(|(name, _)| !used.contains(name) && before.is_some_and(|before| declares(before, name)));
        self.unused.extend(unused.map(|(name, _)| volume_id(id, name)));
    }

    /// The guest module leaves such an interface out of the spec, and warns itself.
    fn check_interfaces(&mut self, ValidatedVm { vm, spec, definition, .. }: &ValidatedVm) {
        for (name, port) in &definition.ports {
            if port.auth.as_ref().is_some_and(|auth| auth.allow_other_interfaces) {
                self.warn(vm, &bypass_warning(name, port.port));
            }
        }
        let user_mode = spec.interfaces.iter().find(|interface| interface.kind == InterfaceKind::User);
        if let Some(interface) = user_mode
            && has_tap(spec)
        {
            self.warn(vm, &format!("beside `network`, its user-mode interface {} reaches nothing, and its forwarded ports stay closed; publish them with `ports.NAME = {{ port = GUEST; publish = HOST; }}`", interface.id));
        }
    }

    fn check_shares(&mut self, state: &ClusterState, validated: &ValidatedVm) {
        let ValidatedVm { vm: id, spec, definition, .. } = validated;
        // A group is described by its first replica.
        if definition.replicas.is_some() && !id.name().as_str().ends_with("-0") {
            return;
        }
        let was_virtiofs = |source: &str| {
            let mut earlier =
                state.target_spec_of(state.data_owner(id)).into_iter().flat_map(|spec| &spec.shares);
            earlier.any(|share| share.source == source && share.protocol == ShareProtocol::Virtiofs)
        };
        for share in spec.writable_shares().filter(|share| share.backing().is_managed_directory()) {
            if share.protocol == ShareProtocol::NineP && was_virtiofs(&share.source) {
                self.warn(id, &format!("the share {} changes to 9p, which has no owners, so the VM does not start if it has files; keep `protocol = \"virtiofs\"`", share.source));
            }
        }
        let is_disposable = |source: &String| {
            definition.shares.iter().any(|share| share.disposable && share.source == *source)
        };
        let unmanaged = spec.writable_shares().filter(|share| spec.volume_of(share).is_none());
        for source in unmanaged.map(|share| &share.source).filter(|source| !is_disposable(source)) {
            let uncovered = format!("snapshots and backups do not cover the writable share {source}");
            // With `backup`, the flake has named the share in `omitShares`.
            if definition.update.rollback_data == Some(true) {
                self.warn(id, &format!("{uncovered}; mark it as state"));
            } else {
                self.inform(id, &uncovered);
            }
            let is_local = state.nodes.iter().any(|(node, host)| {
                host.session
                    .as_ref()
                    .is_some_and(|open| open.facts.policy.sharing.directories.contains_key(source))
                    && state.data.portable.get(node).is_none_or(|portable| !portable.contains(source))
            });
            if is_local && definition.update.strategy == UpdateStrategy::Surge {
                self.warn(id, &format!("it restarts instead of surging, because two instances would write to the share {source}"));
            }
            if is_local && spec.placement.on_partition == OnPartition::Replace {
                self.warn(id, &format!("with `onPartition = \"replace\"`, it may start on a host that lacks the files of the writable share {source}"));
            }
        }
    }

    fn check_absent_vm(&mut self, state: &ClusterState, id: &VmId, vms: &[ValidatedVm], is_pruned: bool) {
        let adds_vm = self.empty.iter().any(|volume| !state.vms.contains_key(&volume.vm));
        let Some(spec) = state.target_spec_of(id) else {
            // A rename may have been made in two deployments. A user who has deleted its volumes, or has agreed already, meant none.
            let kept = state
                .volumes_of(id)
                .filter(|(_, volume)| adds_vm && volume.disposition == VolumeDisposition::Keep);
            let kept = kept.map(|(name, _)| volume_id(id, name));
            self.unused.extend(kept.filter(|volume| !state.data.displaced.contains_key(volume)));
            return;
        };
        // A VM that is not pruned keeps its volumes, but may still have been meant as renamed.
        if is_pruned || adds_vm {
            let used = state.volumes_of(id).filter(|(name, _)| declares(spec, name));
            self.unused.extend(used.map(|(name, _)| volume_id(id, name)));
        }
        let Some(host) = state.share_pin(id, spec) else { return };
        let local = state.local_shares(id, spec, host);
        for new in vms.iter().filter(|vm| !state.vms.contains_key(&vm.vm)) {
            if let Some(share) =
                new.spec.writable_shares().find(|share| local.contains(&share.source.as_str()))
            {
                let text = format!(
                    "it may start on another host than {}, where {id} has its files in {}; if it is that VM, set `renamedFrom = \"{}\"`",
                    state.name_of(host),
                    share.source,
                    id.name()
                );
                self.require_consent(&new.vm, &text);
            }
        }
    }

    /// Matches each unused volume with the empty one that most probably replaces it.
    fn pair_volumes(&mut self, state: &ClusterState) {
        let empty = self.empty.clone();
        for old in std::mem::take(&mut self.unused) {
            let distance = |new: &&VolumeId| {
                (new.vm != old.vm, new.vm.tenant() != old.vm.tenant(), new.name != old.name)
            };
            let Some(new) = empty.iter().min_by_key(distance) else {
                self.inform(&old.vm, &format!("volume {} becomes unused, and keeps its data", old.name));
                self.left_for_paths.extend(self.adopting.contains(&old.vm).then_some(old));
                continue;
            };
            let text = format!(
                "volume {} starts empty, while the flake no longer uses {old}; to keep that data, {}",
                new.name,
                remedy(state, &old, new)
            );
            self.require_consent(&new.vm, &text);
            self.displaced.insert(old, new.clone());
        }
        for new in &empty {
            if !self.displaced.values().any(|named| named == new) {
                self.notes.push(starts_empty(new));
            }
        }
    }
}

/// What `auth.allowOtherInterfaces` means for a port.
pub fn bypass_warning(name: &str, number: u16) -> String {
    format!(
        "the sign-in guards port {name} only on the cluster network; unless the guest's firewall closes port {number} on \
         its other interfaces, their clients need no sign-in and can forge its headers"
    )
}

/// How the data of `old` reaches `new`.
pub fn remedy(state: &ClusterState, old: &VolumeId, new: &VolumeId) -> String {
    if old.vm.tenant() != new.vm.tenant() {
        return if old.name == new.name {
            format!("run `blixard volume copy {} {}`", old.vm, new.vm)
        } else {
            "use `blixard volume export` and `import`, and pass `--start-empty`".to_owned()
        };
    }
    let options = [
        (old.vm != new.vm)
            .then(|| format!("`renamedFrom = \"{}\"` on the VM", state.workload_of(&old.vm).name())),
        (old.name != new.name).then(|| format!("`renamedFrom = \"{}\"` on the volume", old.name)),
    ];
    format!("set {}", options.into_iter().flatten().collect::<Vec<_>>().join(" and "))
}

/// What the copy of an operation leaves out.
pub fn omissions(state: &ClusterState, operation: &Operation) -> Vec<String> {
    let id = &operation.vm;
    let is_copy = matches!(operation.kind, OperationKind::Snapshot { .. } | OperationKind::Backup { .. });
    if !is_copy && !operation.is_restore() {
        return Vec::new();
    }
    let spec = state.vms.get(id).and_then(|vm| state.generation_spec(vm, operation.generation?));
    let Some(spec) = spec else { return Vec::new() };
    let shares = state
        .data_shares(id, spec)
        .map(|source| format!("the {} does not cover the writable share {source}", operation.noun()));
    let lacking = state
        .managed_volumes(id, spec)
        .filter(|(name, ..)| !is_copy && !operation.volumes.contains_key(name));
    let lacking = lacking.map(|(name, _, record)| {
        let result = if record.is_some() { "keeps its newer data" } else { "starts empty" };
        format!("the copy lacks volume {name}, which {result}")
    });
    lacking.chain(shares).collect()
}
