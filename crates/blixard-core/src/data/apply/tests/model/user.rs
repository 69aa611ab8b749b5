//! The commands of a user, and the loss of disks and of the cluster's log.

use std::collections::BTreeMap;

use blixard_model::{Epoch, NodeId, VmId, VolumeId};
use serde_json::json;

use super::World;
use super::host::Host;
use crate::data::state::{FoundVolume, Image, StoredBackup, declares, volume_id};
use crate::fixture::{self, vm};
use crate::model::command::{
    Command, DataChoice, DataCommand, DataReport, Download, FenceCommand, MoveRequest, OperationRequest,
    RolloutCommand,
};
use crate::model::{Desired, Eligibility, Feature, LeaderStamp};

/// An application in the flake. It and its first volume each alternate between two names.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent edit")]
pub(super) struct App {
    names: [&'static str; 2],
    volumes: [&'static str; 2],
    /// Whether the VM and the volume have `renamedFrom`.
    renames: [bool; 2],
    version: u64,
    is_broken: bool,
    is_removed: bool,
    has_log: bool,
    rolls_back: bool,
    label: &'static str,
    /// The source of the share that takes the place of its first volume.
    pub(super) share: Option<&'static str>,
}

impl App {
    pub(super) const fn new(names: [&'static str; 2], rolls_back: bool, label: &'static str) -> Self {
        Self {
            names,
            volumes: ["data", "state"],
            renames: [false; 2],
            version: 0,
            is_broken: false,
            is_removed: false,
            has_log: false,
            rolls_back,
            label,
            share: None,
        }
    }

    fn written(&self) -> (&'static str, String, serde_json::Value) {
        let volume = |name, old| json!({ "name": name, "image": format!("{name}.img"), "sizeMib": 8, "renamedFrom": old });
        let mut volumes = vec![volume(self.volumes[0], self.renames[1].then_some(self.volumes[1]))];
        let share = self.share.map(|source| { let volume = volumes.remove(0);
json!({ "tag": volume["name"], "renamedFrom": volume["renamedFrom"], "source": source, "protocol": "9p", "state": true }) });
        volumes.extend(self.has_log.then(|| volume("log", None)));
        let keys = json!({
            "volumes": volumes,
            "shares": share.as_slice(), "renamedFrom": self.renames[0].then_some(self.names[1]), "placement": { "onPartition": "stop" },
            "update": { "rollbackData": self.rolls_back }, "backup": { "to": "offsite", "keep": { "last": 1 } },
            "labels": { self.label: "true" },
        });
        (self.names[0], format!("{}-{}", self.version, if self.is_broken { "broken" } else { "good" }), keys)
    }
}

impl World {
    fn is_current(&self) -> bool {
        self.cluster.state.has(Feature::DataIdentity)
    }

    fn ask(&mut self, command: Command) -> bool {
        let text = format!("{command:?}");
        let is_accepted = self.submit(command);
        self.trace.extend(is_accepted.then_some(text));
        is_accepted
    }

    fn begin(&mut self, id: &VmId, request: OperationRequest) -> bool {
        self.ask(Command::Data(DataCommand::Begin { vm: id.clone(), request }))
    }

    pub(super) fn act(&mut self) {
        let app = self.flake[self.below(3) / 2];
        let id = vm(app.names[self.below(8) / 7]);
        let name = id.to_string();
        let node = self.pick(self.hosts.keys().copied().collect()).unwrap();
        let repository = "offsite".parse().unwrap();
        let initializes = false;
        match self.below(36) {
            0..=10 => self.edit(),
            11 => drop(self.ask(Command::Rollout(RolloutCommand::Rollback { to: None }))),
            12 => drop(self.ask(fixture::desired(&name, Desired::Stopped))),
            13..=14 => drop(self.ask(fixture::desired(&name, Desired::Running))),
            15..=16 => drop(self.begin(&id, OperationRequest::Snapshot { name: None })),
            17 if self.is_current() => {
                self.begin(&id, OperationRequest::PinnedBackup { repository, initializes });
            }
            17..=20 => drop(self.begin(&id, OperationRequest::Backup { repository, initializes })),
            21..=24 => drop(self.restore(&id, node)),
            25..=26 => drop(self.begin(
                &id,
                OperationRequest::Move(MoveRequest { to: NodeId(node), live: None, is_drain: false }),
            )),
            27 => self.toggle_drain(node),
            28 => drop(self.import(&id)),
            29..=30 => self.remove(&id, app),
            31 => self.lose_disk(node),
            32 => self.back_up_cluster(),
            33 => self.recover(),
            _ => self.choose(&id),
        }
    }

    fn edit(&mut self) {
        let before = self.flake;
        let has_renamed_from = self.below(5) > 0 && self.is_current();
        let which = self.below(3) / 2;
        let edit = self.below(12);
        let is_broken = self.below(3) == 0;
        let app = &mut self.flake[which];
        (app.version, app.is_broken, app.is_removed) = (self.cluster.index, is_broken, false);
        match edit {
            0..=1 => (app.names, app.renames[0]) = ([app.names[1], app.names[0]], has_renamed_from),
            2 => (app.volumes, app.renames[1]) = ([app.volumes[1], app.volumes[0]], has_renamed_from),
            3 => app.renames = [false; 2],
            4..=5 => app.has_log = !app.has_log,
            6 => app.is_removed = true,
            7 => self.flake = self.previous,
            _ => {}
        }
        self.previous = before;
        let prunes = self.below(4) > 0;
        self.deploy(prunes);
    }

    pub(super) fn deploy(&mut self, prunes: bool) {
        let vms: Vec<_> = self.flake.iter().filter(|app| !app.is_removed).map(App::written).collect();
        let vms: Vec<_> =
            vms.iter().map(|(name, runner, keys)| (*name, runner.as_str(), keys.clone())).collect();
        let mut planned = self.cluster.plan_flake(&vms, prunes).ok();
        if let Some((command, _)) = &mut planned
            && self.is_automatic
        {
            for protection in command.rollout.protection.values_mut() {
                protection.auto_rollback_data = std::mem::take(&mut protection.rollback_data);
            }
        }
        let Some((_, empty)) = planned.filter(|(command, _)| self.submit(Command::Deploy(command.clone())))
        else {
            self.flake = self.previous;
            return;
        };
        let present = self.flake.iter().filter(|app| !app.is_removed);
        let apps: Vec<_> = present
            .map(|app| (app.names[0], app.volumes[0], app.renames, app.has_log, app.written().1))
            .collect();
        self.trace.push(format!("deploy {apps:?}, prune: {prunes}"));
        self.oracle.announced.extend(empty);
    }

    fn restore(&mut self, id: &VmId, node: u64) -> Option<()> {
        let request = if self.below(2) == 0 {
            let name =
                self.pick(self.cluster.state.data.snapshots_of(id).map(|(name, _)| name.clone()).collect())?;
            OperationRequest::RestoreSnapshot { name, generation: None }
        } else {
            let series = self.cluster.state.backup_series(id);
            let (found, contents) = self.pick(
                self.repository.iter().filter(|(backup, _)| backup.belongs_to(&series)).cloned().collect(),
            )?;
            let volumes = contents
                .into_keys()
                .map(|name| (name.clone(), image(&self.flake, &volume_id(id, &name), Epoch(0))))
                .collect();
            let backup = StoredBackup {
                repository: "offsite".parse().unwrap(),
                id: found.id,
                taken: found.taken,
                vm: id.clone(),
                identities: found.identities,
            };
            OperationRequest::RestoreBackup(Download { backup, volumes, node: NodeId(node) })
        };
        self.begin(id, request).then_some(())?;
        self.oracle.requested.insert(self.cluster.at);
        // The preview says that the unused volumes on other hosts are abandoned.
        let state = &self.cluster.state;
        let spec = state.target_spec_of(id);
        let unused = state.volumes_of(id).filter(|(name, _)| spec.is_some_and(|spec| !declares(spec, name)));
        self.oracle.announced.extend(unused.map(|(name, _)| volume_id(id, name)));
        // A long restore is likely to meet the cluster's nightly backup.
        (self.below(2) == 0).then(|| self.back_up_cluster())
    }

    fn toggle_drain(&mut self, node: u64) {
        let draining = self.cluster.state.nodes.iter().find(|(_, host)| host.moves_volumes);
        self.ask(Command::Fence(match draining {
            Some((&node, _)) => FenceCommand::SetEligibility { node, eligibility: Eligibility::Open },
            None => FenceCommand::Drain {
                node: NodeId(node),
                max_parallel: 1,
                within_ms: None,
                moves_volumes: true,
            },
        }));
    }

    fn import(&mut self, id: &VmId) -> Option<()> {
        let state = &self.cluster.state;
        if state.is_placed(id) || state.data.operations.contains_key(id) {
            return None;
        }
        let (name, record) = state.volumes_of(id).find(|(_, record)| !record.image.starts_with('/'))?;
        let volume = volume_id(id, name);
        let node = record.node.0;
        self.hosts.get_mut(&node)?.imports.insert(volume.clone(), self.oracle.new_content());
        self.trace.push(format!("import {volume}"));
        self.is_current().then(|| self.report_data(node, DataReport::Imported(volume)))
    }

    /// The data in a VM's images and snapshots.
    fn lines_of(&self, id: &VmId) -> Vec<u64> {
        let images =
            self.hosts.values().flat_map(|host| &host.images).filter(|((volume, _), _)| volume.vm == *id);
        let snapshots = self.cluster.state.data.snapshots_of(id).filter_map(|(name, snapshot)| {
            self.hosts.get(&snapshot.node.0)?.snapshot(id, &snapshot.key(name))
        });
        images
            .map(|(_, content)| content)
            .chain(snapshots.flat_map(BTreeMap::values))
            .map(|content| content.line)
            .collect()
    }

    fn remove(&mut self, id: &VmId, app: App) {
        let name = id.to_string();
        let lines = self.lines_of(id);
        let kind = self.below(5);
        let command = match kind {
            0 => fixture::delete(&name),
            1 => fixture::discard(&name),
            2 => fixture::delete_volume(&format!("{name}:{}", app.volumes[0])),
            _ => fixture::forget_volumes(&name, None),
        };
        if self.ask(command) && kind > 0 {
            self.oracle.latest.retain(|line, _| !lines.contains(line));
            if kind < 3 {
                self.oracle.released.extend(lines);
            }
            self.accept_empty(app);
        }
    }

    fn accept_empty(&mut self, app: App) {
        for volume in app.volumes.into_iter().chain(["log"]) {
            self.oracle
                .announced
                .extend(app.names.map(|name| volume_id(&vm(name), &volume.parse().unwrap())));
        }
    }

    fn choose(&mut self, id: &VmId) {
        let rival = self.cluster.state.rivals_of(id).next().map(|(_, image)| DataChoice::Node(image.node));
        let choice = match rival {
            Some(rival) if self.below(4) > 0 => rival,
            _ => DataChoice::Current,
        };
        if self.ask(Command::Data(DataCommand::Choose { vm: id.clone(), choice })) {
            let images = self.hosts.values_mut().flat_map(|host| &mut host.images);
            for (_, content) in images.filter(|((volume, _), _)| volume.vm == *id) {
                content.damaged_by = None;
                self.oracle.latest.remove(&content.line);
            }
        }
    }

    fn stamp(&self) -> LeaderStamp {
        LeaderStamp { incarnation: self.cluster.state.incarnation(), term: 1 }
    }

    fn lose_disk(&mut self, node: u64) {
        if self.hosts.len() > 2 {
            // The target of an unfinished move has no usable copy.
            for (id, open) in &self.cluster.state.data.operations {
                let Some(moved) = open.pending_move() else { continue };
                let images = self.hosts.values().flat_map(|host| &host.images);
                let copies =
                    images.filter(|((volume, instance), _)| (&volume.vm, *instance) == (id, moved.epoch));
                self.oracle.released.extend(copies.map(|(_, content)| content.line));
            }
            // Nor has that of a cancelled one.
            for (other, host) in &self.hosts {
                for ((volume, instance), content) in &host.images {
                    let mut abandoned = self.cluster.state.abandoned.get(&volume.vm).into_iter().flatten();
                    if abandoned.any(|(_, record)| {
                        (record.node.0, record.instance) == (*other, *instance)
                            && record.made != crate::model::Creation::Created
                    }) {
                        self.oracle.released.insert(content.line);
                    }
                }
            }
            for content in self.hosts.remove(&node).iter().flat_map(Host::contents) {
                self.oracle.latest.remove(&content.line);
            }
            self.ask(Command::Fence(FenceCommand::NodeLost { node: NodeId(node), stamp: self.stamp() }));
        }
    }

    fn back_up_cluster(&mut self) {
        self.trace.push("cluster backup".to_owned());
        self.cluster_backup = Some(self.cluster.state.clone());
        self.oracle.announced_then = self.oracle.announced.clone();
    }

    fn recover(&mut self) {
        let Some(older) = self.cluster_backup.take() else { return };
        let incarnation = self.cluster.state.incarnation().next();
        self.cluster.state = older;
        self.oracle.has_recovered = true;
        self.oracle.announced.append(&mut self.oracle.announced_then);
        self.ask(Command::Fence(FenceCommand::BeginIncarnation { incarnation, survivor: None }));
        for node in 1..=3 {
            let Some(host) = self.hosts.get_mut(&node) else {
                self.submit(Command::Fence(FenceCommand::NodeLost {
                    node: NodeId(node),
                    stamp: self.stamp(),
                }));
                continue;
            };
            host.guests.clear();
            // The recovery says that later changes are lost, and so is the knowledge of a later trial.
            host.images.values_mut().for_each(|content| content.damaged_by = None);
            let present =
                host.images.keys().filter(|(volume, instance)| host.register.get(volume) == Some(instance));
            let inventory = present
                .map(|key @ (volume, instance)| FoundVolume {
                    volume: volume.clone(),
                    image: image(&self.flake, volume, *instance),
                    identity: host.identities.get(key).copied(),
                })
                .collect();
            self.submit(fixture::session(node, 1, super::facts()));
            if self.is_current() {
                self.report_data(node, DataReport::Inventory(inventory));
            }
        }
        self.submit(Command::Fence(FenceCommand::EndQuarantine { stamp: self.stamp() }));
    }
}

fn image(flake: &[App], VolumeId { vm, name }: &VolumeId, instance: Epoch) -> Image {
    let app = flake.iter().find(|app| app.names.contains(&vm.name().as_str()) && name.as_str() != "log");
    match app.and_then(|app| app.share) {
        Some(source) => Image { image: format!("{source}/"), size_mib: 1, instance },
        None => Image { image: format!("{name}.img"), size_mib: 8, instance },
    }
}
