//! Text and JSON output of `blixard volume`.

use std::io::{self, Write as _};

use blixard_proto::v1::{self, ForgetVolumesResponse, VolumeState};
use blixard_view::{Label as _, mebibytes, one_line, volume_use};
use serde::Serialize;

use super::json::ReadAt;
use super::style::Out;
use super::table::Table;

/// The JSON output of `blixard volume list`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Volumes {
    pub(crate) volumes: Vec<Volume>,
    #[serde(flatten)]
    pub(crate) read: ReadAt,
}

/// A VM volume on a host's local disk, in the JSON output.
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Volume {
    pub(crate) volume: String,
    pub(crate) node: String,
    /// The volume's status: `reserved`, `created`, `deleting` or `abandoned`.
    pub(crate) status: &'static str,
    /// The volume's status under the older JSON key and with the older values: `promised`, `made`, `deleting` or
    /// `given-up`.
    pub(crate) state: &'static str,
    /// The number that distinguishes this volume from earlier or later volumes of the same name.
    /// `volume delete --instance` takes it.
    pub(crate) instance: u64,
    /// The same value as `instance`, under the older JSON key that existing scripts may read.
    pub(crate) life: u64,
    pub(crate) size_mib: u64,
    /// Path of the disk image, relative to the VM's directory on the volume's host.
    pub(crate) image: String,
    /// Whether the VM's spec lists the volume.
    pub(crate) wanted: bool,
    /// Whether the VM is running with the volume.
    pub(crate) in_use: bool,
    pub(crate) host_lost: bool,
    #[serde(skip)]
    usage: &'static str,
}

impl From<v1::Volume> for Volume {
    fn from(volume: v1::Volume) -> Self {
        let state = match volume.state() {
            VolumeState::Promised => "promised",
            VolumeState::Made => "made",
            VolumeState::Deleting => "deleting",
            VolumeState::GivenUp => "given-up",
            VolumeState::Unspecified => "unknown",
        };
        Self {
            status: volume.state().label(),
            usage: volume_use(&volume),
            volume: volume.volume,
            node: volume.node,
            state,
            instance: volume.life,
            life: volume.life,
            size_mib: volume.size_mib,
            image: volume.image,
            wanted: volume.wanted,
            in_use: volume.in_use,
            host_lost: volume.host_lost,
        }
    }
}

/// The JSON output of `blixard volume delete`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deletion {
    /// The volume as it was before it was deleted.
    #[serde(flatten)]
    pub(crate) volume: Volume,
    pub(crate) gone: bool,
    pub(crate) dry_run: bool,
}

/// The JSON output of `blixard volume import`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Imported {
    pub(crate) volume: String,
    pub(crate) node: String,
    /// Where the imported disk is stored until the VM starts.
    pub(crate) path: String,
    pub(crate) size_bytes: u64,
    /// The imported disk's size in bytes, without holes and blocks of zeros.
    pub(crate) data_bytes: u64,
}

/// The JSON output of `blixard volume forget`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Forgotten {
    forgotten: Vec<ForgottenVolume>,
    dry_run: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ForgottenVolume {
    volume: String,
    /// The host that still has the forgotten volume's disk image.
    node: String,
    /// Disk space that the image uses until it is deleted; 0 for a shared volume.
    size_mib: u64,
    /// The number to pass to `volume delete --instance` to delete the forgotten volume's image; 0 for a shared volume.
    instance: u64,
    /// The same value as `instance`, under the older JSON key that existing scripts may read.
    life: u64,
}

impl Forgotten {
    pub(crate) fn of(response: ForgetVolumesResponse, dry_run: bool) -> Self {
        let convert = |v1::ForgottenVolume { volume, node, size_mib, life }| ForgottenVolume {
            volume,
            node,
            size_mib,
            instance: life,
            life,
        };
        Self { forgotten: response.volumes.into_iter().map(convert).collect(), dry_run }
    }
}

pub(crate) fn volumes(out: &mut Out<'_>, volumes: &[Volume]) -> io::Result<()> {
    let mut table = Table::new(["VOLUME", "NODE", "SIZE", "STATE", "USE", "IMAGE"]);
    for volume in volumes {
        let abandoned = format!("abandoned, instance {}", volume.instance);
        let state = if volume.status == "abandoned" { abandoned } else { volume.status.to_owned() };
        let lost = if volume.host_lost { " (lost)" } else { "" };
        table.row([
            volume.volume.clone(),
            format!("{}{lost}", volume.node),
            mebibytes(volume.size_mib),
            state,
            volume.usage.to_owned(),
            one_line(&volume.image),
        ]);
    }
    table.write(out)
}

pub(crate) fn imported(out: &mut Out<'_>, imported: &Imported) -> io::Result<()> {
    let Imported { volume, node, path, size_bytes, data_bytes } = imported;
    let [size, data] = [size_bytes, data_bytes].map(|bytes| bytes.div_ceil(1 << 20));
    writeln!(out, "{volume}: imported {size} MiB ({data} MiB of data) to {} on {node}", one_line(path))
}

pub(crate) fn deletion(out: &mut Out<'_>, deletion: &Deletion) -> io::Result<()> {
    let Deletion { volume: Volume { volume, node, size_mib, .. }, gone, dry_run } = deletion;
    match (dry_run, gone) {
        (true, _) => {
            writeln!(out, "{volume}: would be deleted from {node}, with all its data ({size_mib} MiB)")
        }
        (false, true) => writeln!(out, "{volume}: deleted"),
        (false, false) => writeln!(out, "{volume}: deleting"),
    }
}

pub(crate) fn forgotten(out: &mut Out<'_>, forgotten: &Forgotten) -> io::Result<()> {
    for ForgottenVolume { volume, node, size_mib, instance, .. } in &forgotten.forgotten {
        let (abandoned, stays, takes) = if forgotten.dry_run {
            ("would be abandoned", "would remain, unused", "would use")
        } else {
            ("abandoned", "remains, unused", "uses")
        };
        if *size_mib == 0 {
            writeln!(out, "{volume}: {abandoned}; its data on {node} {stays}")?;
        } else {
            let delete = format!("`blixard volume delete {volume} --instance {instance} --confirm`");
            writeln!(
                out,
                "{volume}: {abandoned}; it {takes} {size_mib} MiB on {node} until you run {delete}, which destroys its data"
            )?;
        }
    }
    Ok(())
}
