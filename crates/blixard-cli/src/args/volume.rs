//! Arguments of `blixard volume`.

use std::path::PathBuf;
use std::str::FromStr;

use blixard_types::{NameError, TenantName, VmId, VolumeId, VolumeName};
use clap::{Args, Subcommand};

use super::StaleArg;

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// List volumes, including abandoned ones and those of deleted VMs.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard volume list --tenant shop")]
    List {
        /// Only list volumes of this tenant.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Copy an existing raw disk into a volume.
    ///
    /// The VM uses the disk from its next start. Run this on the VM's host or through a context that reaches it, before
    /// the VM's first deployment or while it is stopped. FILE is only read, and the copy is sparse.
    #[command(
        after_help = "Examples:\n  blixard volume import web:var.img /var/lib/microvms/web/var.img\n  blixard volume import shop/db:data backup.img --replace"
    )]
    Import(ImportVolumeArgs),
    /// Delete a volume and its data, and wait until its host has removed it.
    ///
    /// Fails while a VM that should run uses the volume. Afterwards, the VM can be scheduled on any host, with a new
    /// volume.
    #[command(
        visible_alias = "rm",
        alias = "remove",
        after_help = "Examples:\n  blixard volume delete shop/db:data --confirm\n  blixard volume delete shop/db:data --instance 3 --confirm"
    )]
    Delete(DeleteVolumeArgs),
    /// Abandon a VM's volumes, so that it can run on another host with new ones.
    ///
    /// Use this when a host is permanently lost. The images are not deleted, and the VM never uses them again. If the
    /// host comes back, they use disk space until `volume delete --instance` removes them. For a shared volume, this
    /// declares that the lost host can no longer write to it.
    #[command(
        after_help = "Examples:\n  blixard volume forget shop/db --dry-run\n  blixard volume forget shop/db:data --confirm"
    )]
    Forget(ForgetVolumesArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ImportVolumeArgs {
    /// Volume name: `vm:volume` or `tenant/vm:volume`. For a microvm.nix guest, the file name of the volume's `image`
    /// also works.
    #[arg(value_name = "VM:VOLUME", value_parser = volume_or_image)]
    pub(crate) volume: VolumeId,
    /// A raw disk image or a block device.
    #[arg(value_name = "FILE", value_parser = super::no_stream())]
    pub(crate) file: PathBuf,
    /// Replace the volume's current disk, which is kept in the VM's directory as `VOLUME.replaced-N`.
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
    /// Volume name: `vm:volume` or `tenant/vm:volume`.
    #[arg(value_name = "VOLUME")]
    pub(crate) volume: VolumeId,
    /// Delete this abandoned instance of the volume. `volume list` shows the number.
    #[arg(long, alias = "life", value_name = "NUMBER")]
    pub(crate) instance: Option<u64>,
    /// Show what would be deleted, without deleting it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Confirm the deletion. Otherwise only a preview is shown.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetVolumesArgs {
    /// A VM or one of its volumes: `vm`, `tenant/vm` or `vm:volume`.
    #[arg(value_name = "VM[:VOLUME]")]
    pub(crate) target: VolumesOf,
    /// Show what would be abandoned, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Confirm the change. Otherwise only a preview is shown.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
}

/// All volumes of a VM, or one of them.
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
