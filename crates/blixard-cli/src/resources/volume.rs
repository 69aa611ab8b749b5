//! A volume in JSON output, and the call that reads volumes.

use std::collections::BTreeSet;

use blixard_api::v1::{self, ListVolumesRequest, UsageRequest};
use blixard_api::view::{Label as _, percent_full, volume_usage, volume_use};
use blixard_model::codec::HasBacking;
use blixard_model::{Backing, TenantName};
use serde::Serialize;

use super::event::ReadAt;
use crate::error::Result;
use crate::session::{Session, call};

/// The JSON output of `blixard volume list`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Volumes {
    pub(crate) volumes: Vec<Volume>,
    #[serde(flatten)]
    pub(crate) read: ReadAt,
}

/// Stands for the host of a volume in Ceph. No node can have this name.
pub(crate) const CEPH: &str = "Ceph";

/// A VM's volume, in the JSON output.
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Volume {
    pub(crate) volume: String,
    pub(crate) node: String,
    /// The volume's status: `reserved`, `created`, `deleting` or `abandoned`.
    pub(crate) status: &'static str,
    /// The number that distinguishes this volume from earlier or later volumes of the same name.
    /// `volume delete --instance` takes it.
    pub(crate) instance: u64,
    pub(crate) size_mib: u64,
    /// The space that the files of a share took when they were last measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) measured_mib: Option<u64>,
    /// Path of the disk image, relative to the VM's directory on the volume's host.
    pub(crate) image: String,
    /// Whether the VM's spec lists the volume.
    pub(crate) wanted: bool,
    /// Whether the VM is running with the volume.
    pub(crate) in_use: bool,
    pub(crate) host_lost: bool,
    /// The name of its image in Ceph. `node` is [`CEPH`] then.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) rbd_image: String,
    /// The identity of its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<String>,
    #[serde(skip)]
    pub(crate) usage: &'static str,
    /// Only `volume list` has these keys, and only if the guest reports them.
    #[serde(flatten)]
    pub(crate) space: Option<Space>,
}

impl HasBacking for Volume {
    fn backing(&self) -> Backing<'_> {
        Backing::decode(&self.image)
    }
}

impl Volume {
    pub(crate) fn known_size_mib(&self) -> Option<u64> {
        self.backing().size_mib(self.size_mib).or(self.measured_mib)
    }

    pub(crate) fn size_text(&self) -> String {
        self.known_size_mib()
            .map_or_else(|| "a directory of unknown size".to_owned(), |size| format!("{size} MiB"))
    }
}

/// The space on a volume's file system, as its guest reports it.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Space {
    used_bytes: u64,
    available_bytes: u64,
    pub(crate) percent_full: u64,
}

impl From<&v1::VolumeUsage> for Space {
    fn from(usage: &v1::VolumeUsage) -> Self {
        Self {
            used_bytes: usage.used_bytes,
            available_bytes: usage.available_bytes,
            percent_full: percent_full(usage),
        }
    }
}

impl From<v1::Volume> for Volume {
    fn from(volume: v1::Volume) -> Self {
        Self {
            status: volume.state().label(),
            usage: volume_use(&volume),
            volume: volume.volume,
            node: if volume.rbd_image.is_empty() { volume.node } else { CEPH.to_owned() },
            instance: volume.life,
            size_mib: volume.size_mib,
            measured_mib: volume.measured_mib,
            image: volume.image,
            wanted: volume.wanted,
            in_use: volume.in_use,
            host_lost: volume.host_lost,
            rbd_image: volume.rbd_image,
            space: None,
            data: volume.data.filter(|identity| !identity.is_empty()),
        }
    }
}

/// Reads the volumes of one tenant, or of all.
pub(crate) async fn read_all(
    session: &Session<'_>,
    tenant: Option<&TenantName>,
    stale: bool,
) -> Result<Volumes> {
    let tenant = tenant.map_or_default(ToString::to_string);
    let response = session.volumes().list(call(ListVolumesRequest { tenant, stale })).await?.into_inner();
    let read = ReadAt::new(response.incarnation, response.revision);
    Ok(Volumes { volumes: response.volumes.into_iter().map(Volume::from).collect(), read })
}

impl Volumes {
    /// Adds how full the volumes are. The list must also work without those figures, so errors are ignored.
    pub(crate) async fn measure(&mut self, session: &Session<'_>, tenant: Option<&TenantName>) {
        let in_use = self.volumes.iter_mut().filter(|volume| volume.in_use).collect::<Vec<_>>();
        let nodes: BTreeSet<String> = in_use.iter().map(|volume| volume.node.clone()).collect();
        if nodes.is_empty() {
            return;
        }
        let tenant = tenant.map_or_default(ToString::to_string);
        // A volume in Ceph names no host, so all are asked.
        let is_local = in_use.iter().all(|volume| volume.rbd_image.is_empty());
        let nodes = if is_local { nodes.into_iter().collect() } else { Vec::new() };
        let request = UsageRequest { nodes, tenant };
        let Ok(usage) = session.monitoring().usage(call(request)).await else { return };
        let measured = volume_usage(usage.into_inner());
        for volume in in_use {
            volume.space = measured.get(&volume.volume).map(Space::from);
        }
    }
}
