//! A host that follows its grant, as the agent and the storage do with files.

use std::collections::BTreeMap;

use blixard_model::{Epoch, GenerationNumber, NodeId, VmId, VolumeId};

use super::oracle::{self, Content};
use super::{Contents, World};
use crate::data::apply::tests::{data_report, report_on};
use crate::data::backups::{ListedBackup, removable};
use crate::data::state::{DataId, Operation, SnapshotKey, volume_id};
use crate::fencing::assignment::data::{Kept, OperationOrder, Step, Upload};
use crate::fencing::assignment::{Intent, RunIntent, assignments_of};
use crate::fixture::{copied, failed, report, running, starting};
use crate::model::command::{DataReport, PhaseStatus};
use crate::model::{Creation, HealthStatus, VmReport};
use crate::time::UnixMillis;

#[derive(Default)]
pub(super) struct Host {
    pub(super) images: BTreeMap<(VolumeId, Epoch), Content>,
    /// The instance that has each volume's own file name.
    pub(super) register: BTreeMap<VolumeId, Epoch>,
    pub(super) identities: BTreeMap<(VolumeId, Epoch), DataId>,
    pub(super) imports: BTreeMap<VolumeId, Content>,
    snapshots: BTreeMap<(VmId, String), Contents>,
    work: BTreeMap<String, Contents>,
    /// The files that an import has replaced, or that a restore could not put into a snapshot.
    replaced: Vec<Content>,
    /// The placement that has last used the share in place.
    place_user: Option<(VmId, Epoch)>,
    pub(super) guests: BTreeMap<VmId, (Epoch, GenerationNumber)>,
}

fn snapshot_dir(vm: &VmId, key: &SnapshotKey) -> (VmId, String) {
    (key.origin.as_ref().unwrap_or(vm).clone(), key.to_string())
}

impl Host {
    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        self.images.values().chain(self.snapshots.values().flat_map(BTreeMap::values)).chain(&self.replaced)
    }

    pub(super) fn snapshot(&self, vm: &VmId, key: &SnapshotKey) -> Option<&Contents> {
        self.snapshots.get(&snapshot_dir(vm, key))
    }

    fn put(&mut self, volume: &VolumeId, instance: Epoch, content: Content) -> Option<Content> {
        self.register.insert(volume.clone(), instance);
        self.images.insert((volume.clone(), instance), content)
    }

    fn get(&self, volume: &VolumeId, instance: Epoch) -> Option<Content> {
        let is_registered = self.register.get(volume) == Some(&instance);
        if is_registered { self.images.get(&(volume.clone(), instance)).copied() } else { None }
    }

    fn capture(&self, vm: &VmId, order: &OperationOrder) -> Option<Contents> {
        let read = |name, instance| {
            let volume = volume_id(vm, name);
            if self.imports.contains_key(&volume) { None } else { self.get(&volume, instance) }
        };
        order.volumes.iter().map(|(name, image)| Some((name.clone(), read(name, image.instance)?))).collect()
    }
}

impl World {
    fn host(&mut self, node: u64) -> &mut Host {
        self.hosts.get_mut(&node).unwrap()
    }

    pub(super) fn report_data(&mut self, node: u64, report: DataReport) {
        self.submit(data_report(node, report));
    }

    pub(super) fn run_host(&mut self, node: u64) {
        let grant = assignments_of(&self.cluster.state, NodeId(node));
        self.host(node)
            .work
            .retain(|key, _| grant.data.operations.values().any(|order| order.key.to_string() == *key));
        self.host(node).guests.retain(|id, _| grant.assignments.contains_key(id));
        let mut reports = Vec::new();
        for (id, assignment) in &grant.assignments {
            let awaits_snapshot =
                matches!(&assignment.intent, Intent::Run(run) if run.orders.awaits_snapshot);
            let statuses = if awaits_snapshot && self.cluster.at.0.is_multiple_of(3) {
                // The host is still fetching the generation.
                Vec::new()
            } else if let Intent::Run(run) = &assignment.intent
                && !awaits_snapshot
            {
                self.run_guest(node, id, assignment.epoch, run)
            } else {
                self.host(node).guests.remove(id);
                vec![VmReport::Stopped]
            };
            reports.extend(statuses.into_iter().map(|status| (id, assignment.epoch, status)));
        }
        for (id, epoch) in &grant.discarded {
            self.host(node).images.retain(|(volume, _), _| volume.vm != *id);
            self.host(node).imports.retain(|volume, _| volume.vm != *id);
            reports.push((id, *epoch, VmReport::FilesGone));
        }
        for (id, volumes) in &grant.deleted_volumes {
            for (name, instance) in volumes {
                self.host(node).images.remove(&(volume_id(id, name), *instance));
                reports.push((id, *instance, VmReport::VolumeGone { volume: name.clone() }));
            }
        }
        for (id, order) in &grant.data.operations {
            self.run_order(node, id, order);
        }
        for (id, epoch, status) in reports {
            self.submit(report(node, &id.to_string(), epoch.0, status));
        }
        for (vm, snapshot) in grant.data.deleted_snapshots {
            self.host(node).snapshots.remove(&snapshot_dir(&vm, &snapshot));
            self.report_data(node, DataReport::SnapshotGone { vm, snapshot });
        }
    }

    fn run_guest(&mut self, node: u64, id: &VmId, epoch: Epoch, run: &RunIntent) -> Vec<VmReport> {
        let number = run.generation.0;
        let is_broken = run.closure.root.as_str().ends_with("broken");
        let is_slow = self.below(3) == 0;
        let state = &self.cluster.state;
        let host = self.hosts.get_mut(&node).unwrap();
        let starts = host.guests.insert(id.clone(), (epoch, run.generation)) != Some((epoch, run.generation));
        let is_missing = |name, instance| {
            host.get(&volume_id(id, name), instance).is_none()
                && !host.imports.contains_key(&volume_id(id, name))
        };
        if run
            .volumes
            .iter()
            .any(|(name, volume)| volume.made == Creation::Created && is_missing(name, volume.epoch))
        {
            self.oracle.require(self.oracle.has_recovered, "the image of a volume is missing");
            return vec![failed(number, "the image is missing")];
        }
        if let Some(path) = run.spec.places().next() {
            let other = host.place_user.replace((id.clone(), epoch)).filter(|(other, _)| other != id);
            let is_shared = other
                .is_some_and(|(other, epoch)| host.guests.get(&other).is_some_and(|guest| guest.0 == epoch));
            self.oracle.require(!is_shared, "two guests write to one share");
            // A deployment says that the path is used with whatever data it has, unless some volume has the data already.
            let records = state.volumes.values().flat_map(BTreeMap::values);
            let owners = records.filter(|record| record.image == path.encode()).count();
            let names = run
                .spec
                .storage()
                .filter(|declared| declared.backing == path && (owners == 1 || self.oracle.has_recovered));
            self.oracle
                .announced
                .extend(names.map(|declared| volume_id(id, &declared.volume_name().unwrap())));
        }
        let protected =
            state.data.trials.get(id).and_then(|trial| state.data.snapshot(id, trial.snapshot()?));
        for (name, instance) in &run.volumes {
            let volume = volume_id(id, name);
            if let Some(imported) = host.imports.remove(&volume) {
                let replaced = host.put(&volume, instance.epoch, imported);
                host.replaced.extend(replaced);
            }
            let mut content = host.get(&volume, instance.epoch).unwrap_or_else(|| {
                self.oracle.require(self.oracle.announced.contains(&volume), oracle::EMPTY);
                self.oracle.new_content()
            });
            if starts {
                self.trace.push(format!("  n{node} starts {volume} {number} on {content:?}"));
                self.oracle.check_start(state, &volume, content, &self.repository);
            }
            // The mirrors of a move are not modelled.
            if state.data.pending_move(id).is_none() {
                self.oracle.write(&mut content);
            }
            if is_broken && protected.is_some_and(|snapshot| snapshot.volumes.contains_key(name)) {
                content.damaged_by = Some(state.vms[id].target_generation().unwrap().revision);
            }
            host.put(&volume, instance.epoch, content);
        }
        match (starts, is_broken) {
            (true, _) => vec![starting(number), running(number, HealthStatus::Pending)],
            _ if is_slow => Vec::new(),
            (_, true) => vec![running(number, HealthStatus::Unhealthy { reason: "broken".into() })],
            (_, false) => vec![running(number, HealthStatus::Healthy)],
        }
    }

    fn run_order(&mut self, node: u64, id: &VmId, order: &OperationOrder) {
        let open =
            self.cluster.state.data.operations.get(id).filter(|open| open.id == order.key.operation).cloned();
        let Some((open, step)) = open.zip(order.step.as_ref()) else { return };
        if let (Step::Receive(_), Some(moved)) = (step, open.as_move()) {
            let generation = open.generation.map_or(0, |generation| generation.0);
            self.submit(report(node, &id.to_string(), moved.epoch.0, copied(generation, None)));
            return;
        }
        let is_done = self.below(8) > 0 && self.execute(node, &open, order, step).is_some();
        self.trace.push(format!("  n{node} {} of {id}: {:?} {is_done}", open.noun(), open.phase));
        let status = if is_done {
            let arrived = order
                .identities
                .iter()
                .map(|(name, identity)| ((volume_id(id, name), order.volumes[name].instance), *identity));
            self.host(node).identities.extend(arrived);
            PhaseStatus::Done(crate::fixture::equal_closure())
        } else {
            PhaseStatus::Failed("full".into())
        };
        self.submit(report_on(node, &open, status));
    }

    fn execute(&mut self, node: u64, open: &Operation, order: &OperationOrder, step: &Step) -> Option<()> {
        let id = &open.vm;
        let work = order.key.to_string();
        let host = self.hosts.get_mut(&node).unwrap();
        let read = |stored: &Contents| {
            order
                .volumes
                .keys()
                .map(|name| Some((name.clone(), *stored.get(order.stored_name(name))?)))
                .collect::<Option<Contents>>()
        };
        match step {
            Step::Capture { .. } | Step::CaptureChanges { .. } => {
                host.work.insert(work, host.capture(id, order)?);
            }
            Step::CopySnapshot(key) => {
                let copies = host.snapshot(id, key).and_then(read);
                let warning = format!("snapshot {} lacks", key.name);
                let mut ends = self.cluster.state.data.ended.iter().filter_map(|ended| ended.end.as_ref());
                let is_known =
                    ends.any(|end| end.result.reason().is_some_and(|text| text.contains(&warning)));
                self.oracle.require(
                    copies.is_some() || is_known || self.oracle.has_recovered,
                    "a snapshot cannot be read",
                );
                host.work.insert(work, copies?);
            }
            Step::Download(wanted) => {
                let (_, stored) = self.repository.iter().find(|(backup, _)| backup.id == *wanted)?;
                host.work.insert(work, read(stored)?);
            }
            Step::Keep(key) => drop(host.snapshots.insert(snapshot_dir(id, key), host.work.remove(&work)?)),
            Step::Install { kept, .. } => return self.install(node, open, order, kept.as_ref()),
            Step::Upload(upload) => {
                let contents = host.work.remove(&work)?;
                self.upload(id, upload, contents);
            }
            Step::Rename(rename) => {
                for (name, (old, instance)) in &rename.volumes {
                    let from = volume_id(&rename.from, old);
                    let to = volume_id(id, name);
                    let Some(content) = host.get(&from, *instance) else { continue };
                    host.images.remove(&(from.clone(), *instance));
                    host.put(&to, order.volumes[name].instance, content);
                    let import = host.imports.remove(&from);
                    host.imports.extend(import.map(|content| (to, content)));
                }
            }
            Step::Transfer(part) => {
                for (name, content) in host.capture(id, order)? {
                    self.hosts.get_mut(&part.peer.0)?.put(
                        &volume_id(id, &name),
                        open.as_move()?.epoch,
                        content,
                    );
                }
            }
            Step::Reserve => return host.imports.keys().all(|volume| volume.vm != *id).then_some(()),
            // A failed installation changes nothing here.
            Step::Undo(_)
            | Step::Send(_)
            | Step::DigestClosure(_)
            | Step::Receive(_)
            | Step::CopyExport { .. }
            | Step::Fetch { .. }
            | Step::Offer { .. } => {}
        }
        Some(())
    }

    fn install(
        &mut self,
        node: u64,
        open: &Operation,
        order: &OperationOrder,
        kept: Option<&Kept>,
    ) -> Option<()> {
        let host = self.hosts.get_mut(&node)?;
        let copies = host.work.remove(&order.key.to_string())?;
        let is_requested = open.is_trial || self.oracle.requested.remove(&open.started);
        self.oracle.require(is_requested, oracle::UNREQUESTED);
        for (name, content) in copies {
            let volume = volume_id(&open.vm, &name);
            self.oracle.latest.insert(content.line, content.last_write);
            host.imports.remove(&volume);
            let Some(old) =
                host.put(&volume, order.volumes[&name].instance, Content { damaged_by: None, ..content })
            else {
                continue;
            };
            match kept.filter(|kept| kept.volumes.contains(&name)) {
                Some(kept) => {
                    let directory = snapshot_dir(&open.vm, &kept.snapshot);
                    host.snapshots.entry(directory).or_default().insert(name, old);
                }
                None => host.replaced.push(old),
            }
        }
        if !open.is_trial {
            // The preview has named the volumes that the copy lacks.
            host.images
                .iter_mut()
                .filter(|((volume, _), _)| volume.vm == open.vm)
                .for_each(|(_, content)| content.damaged_by = None);
        }
        Some(())
    }

    /// With `keep.last = 1`, restic lets all but the newest expire.
    fn upload(&mut self, vm: &VmId, Upload { cluster, taken, history, .. }: &Upload, contents: Contents) {
        let id = format!("{:08x}", self.cluster.index);
        let vm = Some(vm.clone());
        let cluster = Some(*cluster);
        let identities = history.identities.clone();
        let backup = ListedBackup {
            id: id.clone(),
            taken: *taken,
            vm,
            cluster,
            identities,
            is_pinned: history.is_pinned,
            recovery: history.recovery,
            ..ListedBackup::default()
        };
        self.repository.push((backup, contents));
        let all: Vec<_> = self.repository.iter().map(|(backup, _)| backup.clone()).collect();
        let expired = removable(&all, &history.series, UnixMillis(u64::MAX), |backup| backup.id != id);
        for (backup, contents) in
            self.repository.extract_if(.., |(backup, _)| expired.contains(&&*backup)).collect::<Vec<_>>()
        {
            let stored = self.repository.iter().flat_map(|(_, contents)| contents.values());
            let left: Vec<u64> = stored.map(|content| content.line).collect();
            self.oracle.require(
                !backup.is_pinned && contents.values().all(|content| left.contains(&content.line)),
                oracle::LAST_BACKUP,
            );
        }
    }
}
