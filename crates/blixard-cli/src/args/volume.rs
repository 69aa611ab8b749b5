//! `blixard volume …`.

use std::path::PathBuf;
use std::str::FromStr;

use blixard_types::{NameError, TenantName, VmId, VolumeId, VolumeName};
use clap::{Args, Subcommand};

use super::StaleArg;

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// List the volumes that hosts keep, also those of microVMs that are gone and those that were given up.
    #[command(after_help = "Example:\n  blixard volume list --tenant shop")]
    List {
        /// Only those of this tenant.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Copy an existing raw disk into a volume.
    ///
    /// The microVM uses the disk from its next start on. Run this on the microVM's host, before its first deployment or
    /// while it is stopped. FILE is only read, and the copy is sparse.
    #[command(
        after_help = "Examples:\n  blixard volume import web:var.img /var/lib/microvms/web/var.img\n  blixard volume import shop/db:data backup.img --replace"
    )]
    Import(ImportVolumeArgs),
    /// Remove a volume with all that is in it, and wait until its host has done so.
    ///
    /// Refused as long as its microVM should run with it. The microVM may then be placed anywhere, with a new volume.
    #[command(
        after_help = "Examples:\n  blixard volume delete shop/db:data --confirm\n  blixard volume delete shop/db:data --life 3 --confirm"
    )]
    Delete(DeleteVolumeArgs),
    /// Give up a microVM's volumes without removing them, so that it may run elsewhere with new ones.
    ///
    /// For a host that is lost for good. What is still on it is kept there, should it come back, and never used for
    /// that microVM again; it takes room on that host until `volume delete --life` removes it. Of a shared volume this
    /// says that the lost host cannot write to it any more.
    #[command(
        after_help = "Examples:\n  blixard volume forget shop/db --dry-run\n  blixard volume forget shop/db:data --confirm"
    )]
    Forget(ForgetVolumesArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ImportVolumeArgs {
    /// The volume: `vm:volume` or `tenant/vm:volume`. For a microvm.nix guest, the file name of the volume's `image`
    /// works as its name.
    #[arg(value_name = "VM:VOLUME", value_parser = volume_or_image)]
    pub(crate) volume: VolumeId,
    /// A raw disk image or a block device.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Replace the volume's current disk, and keep that in the microVM's directory as `VOLUME.replaced-N`.
    #[arg(long)]
    pub(crate) replace: bool,
}

/// Derives a volume's name from a file name in the same way as `nameOf` in blixard-nix/src/evaluate.nix.
fn volume_or_image(text: &str) -> Result<VolumeId, NameError> {
    let Some((vm, image)) = text.split_once(':') else { return text.parse() };
    let file = image.rsplit('/').next().unwrap_or(image);
    format!("{vm}:{}", file.to_ascii_lowercase().replace(['_', '.', ' '], "-")).parse()
}

#[derive(Debug, Args)]
pub(crate) struct DeleteVolumeArgs {
    /// The volume: `vm:volume` or `tenant/vm:volume`.
    #[arg(value_name = "VOLUME")]
    pub(crate) volume: VolumeId,
    /// What is left of a volume that was given up: `volume list` says which life it has.
    #[arg(long, value_name = "NUMBER")]
    pub(crate) life: Option<u64>,
    /// Only show what would go.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do it; without this, only what would go is shown.
    #[arg(long)]
    pub(crate) confirm: bool,
    /// Only order it; do not wait until it is gone.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetVolumesArgs {
    /// The microVM, or one volume of it: `vm`, `tenant/vm` or `vm:volume`.
    #[arg(value_name = "VM[:VOLUME]")]
    pub(crate) target: VolumesOf,
    /// Only show what would be given up.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do it; without this, only what would be given up is shown.
    #[arg(long)]
    pub(crate) confirm: bool,
}

/// A vm's volumes, or one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VolumesOf {
    pub(crate) vm: VmId,
    pub(crate) name: Option<VolumeName>,
}

impl FromStr for VolumesOf {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text.contains(':') {
            let VolumeId { vm, name } = text.parse()?;
            return Ok(Self { vm, name: Some(name) });
        }
        Ok(Self { vm: text.parse()?, name: None })
    }
}
