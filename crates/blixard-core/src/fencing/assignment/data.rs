//! The part of a grant that concerns operations, snapshots and backups. It is sent as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU32;

use blixard_model::codec::HasBacking as _;
use blixard_model::definition::VolumeKind;
use blixard_model::settings::Keep;
use blixard_model::{
    Backing, ClusterId, Epoch, NodeId, OperationId, SnapshotName, VmId, VolumeId, VolumeName,
};
use serde::{Deserialize, Serialize};

use crate::data::state::{
    CopySource, Identities, Image, Images, Move, MoveMethod, NameSpan, Operation, OperationKind,
    OperationPhase, Rename, SnapshotKey,
};
use crate::model::{ClusterState, Feature, VolumeDisposition};
use crate::time::UnixMillis;

/// What a host must do with the copies of volumes. It removes the working files of everything that is not listed, but
/// a snapshot only on request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DataOrders {
    pub operations: BTreeMap<VmId, OperationOrder>,
    pub deleted_snapshots: BTreeSet<(VmId, SnapshotKey)>,
    /// The volumes to delete, with their instances, by the names of their images in Ceph.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted_rbd: BTreeMap<String, (VolumeId, Epoch)>,
    /// The VMs whose last backup's hashes the host keeps, so that the next one is a delta.
    pub backed_up: BTreeSet<VmId>,
    /// The volume that grows as it fills, of each VM that runs here with one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub growing: BTreeMap<VmId, GrowingVolume>,
    /// The shares on this host that count against its disk or a quota, and whose sizes it therefore reports.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub measured: BTreeMap<VolumeId, Image>,
    /// Set if the host could not decode the orders. It then leaves everything as it is.
    #[serde(skip)]
    pub is_unreadable: bool,
}

/// A host reports when this volume is filling, and gives the running guest its size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GrowingVolume {
    pub name: VolumeName,
    pub size_mib: u64,
    /// The path of its image. `None` if the guest gets a new size only at its next start.
    pub live_image: Option<String>,
}

/// The current phase of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OperationOrder {
    pub key: WorkKey,
    pub phase: OperationPhase,
    pub volumes: Images,
    /// The names in Ceph of the volumes that are there.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rbd: BTreeMap<VolumeName, String>,
    /// `None` in a phase in which the host only keeps the work directory.
    pub step: Option<Step>,
    /// The name in the snapshot or backup of each volume that has been renamed since.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stored_as: BTreeMap<VolumeName, VolumeName>,
    /// The data of the volumes that the step leaves on the host, which reports it to a recovered cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: Identities,
    /// Set while a restore fills its work directory, so that the host checks that it can install the copy. These volumes have
    /// data, which becomes a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<BTreeSet<VolumeName>>,
    /// Whether the VM's next runner opens overlays, so that an image itself can serve as a temporary snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub defers_copy: bool,
}

impl OperationOrder {
    /// A volume's name in the copy that the operation reads.
    pub fn stored_name<'a>(&'a self, name: &'a VolumeName) -> &'a VolumeName {
        self.stored_as.get(name).unwrap_or(name)
    }
}

/// Names an operation's work directory. A recovered cluster may repeat a number, but not its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkKey {
    pub operation: OperationId,
    pub started: UnixMillis,
}

impl WorkKey {
    fn of(operation: &Operation) -> Self {
        Self { operation: operation.id, started: operation.started }
    }
}

impl fmt::Display for WorkKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.operation, self.started.0)
    }
}

/// The work of one phase. The first six fill the work directory, and the others use it. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Step {
    /// Copies the VM's own images. Its hypervisor has those in `attached` open.
    Capture { attached: BTreeSet<VolumeName> },
    /// Opens the repository, and copies only what differs from the last backup.
    CaptureChanges { attached: BTreeSet<VolumeName>, upload: Upload },
    /// Copies the images of one of the VM's snapshots.
    CopySnapshot(SnapshotKey),
    /// Restores the backup with this ID.
    Download(String),
    /// Copies the images that another VM's export offers on this host.
    CopyExport(Export),
    /// The same for an export on another host.
    Fetch { peer: NodeId, export: OperationId },
    /// Serves the images of the work directory, or of a snapshot, to another host.
    Offer { peer: NodeId, snapshot: Option<SnapshotKey> },
    /// Turns the copies into a snapshot.
    Keep(SnapshotKey),
    /// Turns the copies into the images of a VM that does not run.
    Install { vm: VmId, kept: Option<Kept> },
    /// Gives a VM that does not run the data back that an unfinished restore has kept in this snapshot.
    Undo(SnapshotKey),
    /// Stores the copies in a repository as a backup.
    Upload(Upload),
    /// Moves the images of a VM that does not run to their new names.
    Rename(Rename),
    /// Streams the only image, from the work directory or else from a snapshot.
    Send(Option<SnapshotKey>),
    /// Creates the empty images of a VM that moves to this host.
    Reserve,
    /// Reports the digest of this host's copy of the closure with this root.
    DigestClosure(blixard_model::StorePath),
    /// Serves the source of a move until its commit.
    Receive(Transfer),
    /// Executes all of the source's phases, because the mirrors must outlast each of them.
    Transfer(Transfer),
}

/// Where an export has its images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    pub vm: VmId,
    pub key: WorkKey,
    pub snapshot: Option<SnapshotKey>,
}

/// One host's part of a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Transfer {
    /// The other host.
    pub peer: NodeId,
    pub method: MoveMethod,
    /// The placement on the source, unless the VM moves offline.
    pub epoch: Option<Epoch>,
    /// The volumes that the hypervisor has open.
    pub attached: BTreeSet<VolumeName>,
    pub can_shutdown: bool,
}

/// The snapshot that receives the images that a restore replaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub snapshot: SnapshotKey,
    pub volumes: BTreeSet<VolumeName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// Only backups with this cluster's tag are subject to `keep`.
    pub cluster: ClusterId,
    pub taken: UnixMillis,
    pub keep: Keep,
    /// Whether the repository may be created although this host has used it before.
    pub initializes: bool,
    pub history: History,
    pub limit_kib: Option<NonZeroU32>,
}

/// How a backup relates to the earlier ones of its VM.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct History {
    pub identities: Identities,
    /// The backups that are subject to `keep`. If it is empty, they are those with the same name.
    pub series: Vec<NameSpan>,
    pub is_pinned: bool,
    /// Whether it goes to another repository than the VM's own, so that the next backup does not build on it.
    pub is_extra: bool,
    /// Whether the cluster knows of an earlier backup, so that a missing repository is not a new one.
    pub has_backups: bool,
    /// Whether every server can read `Uploaded::medium`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reports_medium: bool,
    /// The incarnation of a cluster that has been recovered.
    pub recovery: Option<u64>,
}

impl DataOrders {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds what `host` must do for one VM.
    pub(super) fn add(&mut self, state: &ClusterState, id: &VmId, host: NodeId) {
        let deleted =
            state.data.snapshots_of(id).filter(|(_, snapshot)| snapshot.deleting && snapshot.node == host);
        self.deleted_snapshots.extend(deleted.map(|(name, snapshot)| (id.clone(), snapshot.key(name))));
        for (name, image) in state.images_of(id).filter(|(_, image)| image.node == host) {
            if image.disposition == VolumeDisposition::Delete
                && let Some(rbd) = image.rbd.clone()
            {
                self.deleted_rbd
                    .insert(rbd, (VolumeId { vm: id.clone(), name: name.clone() }, image.instance));
            }
        }
        let has_backups =
            state.data.protected.get(id).is_some_and(|protected| protected.settings.backup.is_some());
        if has_backups && state.volumes_of(id).any(|(_, volume)| volume.node == host) {
            self.backed_up.insert(id.clone());
        }
        if state.host_has(host, Feature::MeasuredShares) {
            let has_quota = state.disk_quota_mib(id.tenant()).is_some();
            let counts = |backing: Backing<'_>| {
                backing.is_managed_directory() || (has_quota && backing.is_directory())
            };
            let is_here = |name: &VolumeName| {
                state
                    .volumes_of(id)
                    .any(|(known, volume)| known == name && volume.node == host && counts(volume.backing()))
            };
            let shares = state.created_images(id, is_here).map_or_default(|(_, shares)| shares);
            self.measured
                .extend(shares.into_iter().map(|(name, share)| (VolumeId { vm: id.clone(), name }, share)));
        }
        self.growing.extend(growing(state, id, host).map(|volume| (id.clone(), volume)));
        if let Some((operation, moved)) = state.data.pending_move(id) {
            self.operations
                .extend(move_order(state, operation, moved, host).map(|order| (id.clone(), order)));
        } else if let Some(operation) = state.data.operations.get(id).filter(|open| open.node == Some(host)) {
            self.operations.insert(id.clone(), order(state, id, operation, host));
        }
    }
}

/// The order for any operation but a move.
fn order(state: &ClusterState, id: &VmId, operation: &Operation, host: NodeId) -> OperationOrder {
    let rbd = state.volumes_of(id).filter_map(|(name, volume)| Some((name.clone(), volume.rbd.clone()?)));
    OperationOrder {
        key: WorkKey::of(operation),
        phase: operation.phase,
        volumes: operation.volumes.clone(),
        rbd: if operation.clone_vm().is_none() { rbd.collect() } else { BTreeMap::new() },
        step: step(state, operation),
        stored_as: operation.stored_as.clone(),
        identities: arriving(state, operation, host),
        replaces: replaced(state, operation),
        defers_copy: state.defers_copy(operation),
    }
}

fn growing(state: &ClusterState, id: &VmId, host: NodeId) -> Option<GrowingVolume> {
    let vm = state.vms.get(id).filter(|vm| vm.run.host() == Some(host))?;
    if !state.host_has(host, Feature::GrowingVolumes) {
        return None;
    }
    let (name, record) = state.growing_volume(id)?;
    let spec = state.target_spec(vm)?;
    let is_live = spec.copies_while_running() && !spec.runner.lacks_qmp && record.rbd.is_none();
    Some(GrowingVolume { name, size_mib: record.size_mib, live_image: is_live.then(|| record.image.clone()) })
}

fn replaced(state: &ClusterState, operation: &Operation) -> Option<BTreeSet<VolumeName>> {
    let is_checked = operation.is_restore() && operation.phase == OperationPhase::Copying;
    is_checked.then(|| state.replaced_images(operation).into_keys().collect())
}

fn arriving(state: &ClusterState, operation: &Operation, host: NodeId) -> Identities {
    let arrives = match operation.phase {
        OperationPhase::Installing => operation.is_restore() || operation.is_rename(),
        OperationPhase::Preparing => operation.as_move().is_some_and(|moved| moved.to == host),
        _ => false,
    };
    if arrives { state.identities_of(&operation.vm, &operation.volumes) } else { Identities::new() }
}

/// The order of a move's source or target. It is the same in all phases that one task executes.
fn move_order(
    state: &ClusterState,
    operation: &Operation,
    moved: &Move,
    host: NodeId,
) -> Option<OperationOrder> {
    let spec = state.vms.get(&operation.vm).and_then(|vm| state.target_spec(vm));
    let epoch = if let CopySource::Running { epoch } = operation.source { Some(epoch) } else { None };
    let running = epoch.and(spec);
    let mut volumes = operation.volumes.clone();
    if moved.method == MoveMethod::Live
        && let Some((spec, instance)) = running.zip(epoch)
    {
        volumes.extend(spec.volumes_of(VolumeKind::Ephemeral).map(|(name, volume)| {
            (name, Image { image: volume.image(), size_mib: volume.counted_mib(), instance })
        }));
    }
    let attached = running.iter().flat_map(|spec| spec.storage()).filter_map(|volume| volume.volume_name());
    let attached = attached.filter(|name| volumes.contains_key(name)).collect();
    let can_shutdown = running.is_some_and(|spec| spec.can_shutdown);
    let with = |peer| Transfer { peer, method: moved.method, epoch, attached, can_shutdown };
    let (phase, step) = if host != moved.from && host != moved.to {
        return None;
    } else if operation.phase == OperationPhase::Comparing {
        let root = state.vms.get(&operation.vm)?.target_generation()?.closure.root.clone();
        (OperationPhase::Comparing, Some(Step::DigestClosure(root)))
    } else if host == moved.from {
        let transfers = moved.method.transfer_phases().contains(&operation.phase);
        (OperationPhase::Copying, transfers.then(|| Step::Transfer(with(moved.to))))
    } else if operation.phase == OperationPhase::Preparing {
        volumes.clone_from(&operation.volumes);
        (OperationPhase::Preparing, Some(Step::Reserve))
    } else {
        (OperationPhase::Copying, Some(Step::Receive(with(moved.from))))
    };
    if host == moved.to {
        for image in volumes.values_mut() {
            image.instance = moved.epoch;
        }
    }
    Some(OperationOrder {
        key: WorkKey::of(operation),
        phase,
        volumes,
        rbd: BTreeMap::new(),
        stored_as: BTreeMap::new(),
        identities: arriving(state, operation, host),
        replaces: None,
        defers_copy: false,
        step,
    })
}

/// The step must not change within a phase, because the host would start it again.
fn step(state: &ClusterState, operation: &Operation) -> Option<Step> {
    let id = &operation.vm;
    let snapshot = |name: &SnapshotName| state.data.snapshots.get(id)?.get(name);
    let key = |name: &SnapshotName| Some(snapshot(name)?.key(name));
    Some(match (operation.phase, &operation.kind, &operation.source) {
        (OperationPhase::Copying, _, CopySource::Running { .. } | CopySource::Stopped) => {
            let attached = operation.volumes.keys().filter(|name| state.uses(id, name)).cloned().collect();
            match upload(state, operation) {
                Some(upload) => Step::CaptureChanges { attached, upload },
                None => Step::Capture { attached },
            }
        }
        (OperationPhase::Copying, _, CopySource::Snapshot { name }) => Step::CopySnapshot(key(name)?),
        (OperationPhase::Copying, _, CopySource::Backup(backup)) => Step::Download(backup.id.clone()),
        (OperationPhase::Copying, _, CopySource::Export(export)) => {
            let export = state.data.operation(*export)?;
            if export.node == operation.node {
                Step::CopyExport(images_of(state, export)?)
            } else {
                Step::Fetch { peer: export.node?, export: export.id }
            }
        }
        (OperationPhase::Sending, ..) if operation.reader.is_some() => {
            let peer =
                state.data.operation(operation.reader?)?.node.filter(|peer| Some(*peer) != operation.node)?;
            Step::Offer { peer, snapshot: images_of(state, operation)?.snapshot }
        }
        (OperationPhase::Sending, _, CopySource::Snapshot { name }) => Step::Send(Some(key(name)?)),
        (OperationPhase::Sending, ..) => Step::Send(None),
        (OperationPhase::Uploading, ..) => Step::Upload(upload(state, operation)?),
        (OperationPhase::Installing, OperationKind::Snapshot { name }, _) => Step::Keep(key(name)?),
        (OperationPhase::Installing, _, CopySource::Snapshot { name }) if operation.is_undo => {
            Step::Undo(key(name)?)
        }
        (OperationPhase::Installing, OperationKind::Restore { kept, .. }, _) => {
            let kept = kept.as_ref().and_then(|name| {
                Some(Kept {
                    snapshot: key(name)?,
                    volumes: snapshot(name)?.volumes.keys().cloned().collect(),
                })
            });
            Step::Install { vm: id.clone(), kept }
        }
        (OperationPhase::Installing, OperationKind::Rename(rename), _) => Step::Rename(rename.clone()),
        (OperationPhase::Installing, ..) => Step::Install { vm: operation.clone_vm()?.clone(), kept: None },
        _ => return None,
    })
}

fn images_of(state: &ClusterState, export: &Operation) -> Option<Export> {
    let snapshot = match &export.source {
        CopySource::Snapshot { name } => Some(state.data.snapshot(&export.vm, name)?.key(name)),
        _ => None,
    };
    Some(Export { vm: export.vm.clone(), key: WorkKey::of(export), snapshot })
}

fn upload(state: &ClusterState, operation: &Operation) -> Option<Upload> {
    let OperationKind::Backup { repository, initializes, is_pinned, .. } = &operation.kind else {
        return None;
    };
    let id = &operation.vm;
    let settings = state.data.protected.get(id).and_then(|protected| protected.settings.backup.as_ref());
    let is_extra = settings.is_some_and(|backup| backup.to != *repository);
    let settings = settings.filter(|backup| backup.to == *repository);
    let history = History {
        identities: operation.identities.clone(),
        series: state.backup_series(id),
        is_pinned: *is_pinned,
        is_extra,
        reports_medium: state.has(Feature::LocalBackups),
        recovery: Some(state.incarnation().0).filter(|number| *number > 1),
        has_backups: settings.is_some() && state.backup_age_ms(id, operation.started).is_some(),
    };
    let policy = state.data.policy.repository(id.tenant(), repository);
    Some(Upload {
        history,
        cluster: state.identity?.cluster,
        taken: operation.copied.unwrap_or(operation.started),
        // Retention runs for the whole repository.
        keep: Keep::default(),
        initializes: *initializes,
        limit_kib: policy.and_then(|policy| policy.upload_kib_per_second),
    })
}
