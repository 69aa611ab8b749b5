//! What `blixard volume …` shows.

use std::io::{self, Write};

use blixard_proto::v1::{self, ForgetVolumesResponse, VolumeState};
use serde::Serialize;

use super::json::ReadAt;
use super::one_line;
use super::table::Table;

/// No microVM has it any more.
const GIVEN_UP: &str = "given-up";

/// `volume list`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Volumes {
    pub(crate) volumes: Vec<Volume>,
    #[serde(flatten)]
    pub(crate) read: ReadAt,
}

/// A local volume.
#[expect(clippy::struct_field_names, reason = "the keys of the JSON are the words of the commands")]
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Volume {
    pub(crate) volume: String,
    /// The host that has it.
    pub(crate) node: String,
    /// `promised`, `made`, `deleting` or `given-up`.
    pub(crate) state: &'static str,
    /// What tells it from others of its name: `volume delete --life`.
    pub(crate) life: u64,
    pub(crate) size_mib: u64,
    /// Relative to the directory of the microVM on that host.
    pub(crate) image: String,
    /// Whether its microVM's spec names it.
    pub(crate) wanted: bool,
    /// Whether its microVM is on its host with it.
    pub(crate) in_use: bool,
    pub(crate) host_lost: bool,
}

impl From<v1::Volume> for Volume {
    fn from(volume: v1::Volume) -> Self {
        let state = match volume.state() {
            VolumeState::Promised => "promised",
            VolumeState::Made => "made",
            VolumeState::Deleting => "deleting",
            VolumeState::GivenUp => GIVEN_UP,
            VolumeState::Unspecified => "unknown",
        };
        Self {
            volume: volume.volume,
            node: volume.node,
            state,
            life: volume.life,
            size_mib: volume.size_mib,
            image: volume.image,
            wanted: volume.wanted,
            in_use: volume.in_use,
            host_lost: volume.host_lost,
        }
    }
}

/// `volume delete`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deletion {
    /// As it was before.
    #[serde(flatten)]
    pub(crate) volume: Volume,
    pub(crate) gone: bool,
    pub(crate) dry_run: bool,
}

/// `volume import`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Imported {
    pub(crate) volume: String,
    pub(crate) node: String,
    /// Where the disk is stored until the microVM starts.
    pub(crate) path: String,
    pub(crate) size_bytes: u64,
    /// The size without holes and blocks of zeros.
    pub(crate) data_bytes: u64,
}

/// `volume forget`.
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
    /// The host that still has it, should it come back.
    node: String,
    /// What it takes there until it is deleted; 0 for a shared one.
    size_mib: u64,
    /// By what it is deleted; 0 for a shared one.
    life: u64,
}

impl Forgotten {
    pub(crate) fn of(answer: ForgetVolumesResponse, dry_run: bool) -> Self {
        let one = |v1::ForgottenVolume { volume, node, size_mib, life }| ForgottenVolume {
            volume,
            node,
            size_mib,
            life,
        };
        Self { forgotten: answer.volumes.into_iter().map(one).collect(), dry_run }
    }
}

pub(crate) fn volumes(out: &mut dyn Write, volumes: &[Volume]) -> io::Result<()> {
    let mut table = Table::new(["VOLUME", "NODE", "SIZE", "STATE", "USE", "IMAGE"]);
    for volume in volumes {
        let used = match (volume.in_use, volume.wanted) {
            (true, _) => "in use",
            (false, true) => "waited for",
            (false, false) => "unused",
        };
        let left = format!("given up, life {}", volume.life);
        let state = if volume.state == GIVEN_UP { left } else { volume.state.to_owned() };
        let lost = if volume.host_lost { " (lost)" } else { "" };
        table.row([
            volume.volume.clone(),
            format!("{}{lost}", volume.node),
            format!("{} MiB", volume.size_mib),
            state,
            used.to_owned(),
            one_line(&volume.image),
        ]);
    }
    table.write(out)
}

pub(crate) fn imported(out: &mut dyn Write, imported: &Imported) -> io::Result<()> {
    let Imported { volume, node, path, size_bytes, data_bytes } = imported;
    let [size, data] = [size_bytes, data_bytes].map(|bytes| bytes.div_ceil(1 << 20));
    writeln!(out, "{volume}: imported {size} MiB ({data} MiB of data) to {} on {node}", one_line(path))
}

pub(crate) fn deletion(out: &mut dyn Write, deletion: &Deletion) -> io::Result<()> {
    let Deletion { volume: Volume { volume, node, size_mib, .. }, gone, dry_run } = deletion;
    match (dry_run, gone) {
        (true, _) => {
            writeln!(out, "{volume}: would be removed from {node}, with all that is in its {size_mib} MiB")
        }
        (false, true) => writeln!(out, "{volume}: deleted"),
        (false, false) => writeln!(out, "{volume}: deleting"),
    }
}

pub(crate) fn forgotten(out: &mut dyn Write, forgotten: &Forgotten) -> io::Result<()> {
    for ForgottenVolume { volume, node, size_mib, life } in &forgotten.forgotten {
        let (given_up, stays, takes) = if forgotten.dry_run {
            ("would be given up", "would stay there, unused", "would take")
        } else {
            ("given up", "stays there, unused", "takes")
        };
        if *size_mib == 0 {
            writeln!(out, "{volume}: {given_up}; what {node} has of it {stays}")?;
        } else {
            let delete = format!("`blixard volume delete {volume} --life {life}`");
            writeln!(out, "{volume}: {given_up}; it {takes} {size_mib} MiB of {node} until {delete}")?;
        }
    }
    Ok(())
}
