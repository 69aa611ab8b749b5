//! `blixard volume`.

mod choose;
mod copy;
mod export;
mod import;

use std::io::{self, Write as _};
use std::str::FromStr;
use std::time::Duration;

use blixard_api::v1::{self, DeleteVolumeRequest, ForgetVolumesRequest};
use blixard_api::view::{duration, mebibytes, one_line};
use blixard_model::{Backing, NameError, TenantName, VmId, VolumeId, VolumeName};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::args::StaleArg;
use crate::error::{Failure, Result};
use crate::output::table::Table;
use crate::output::{Format, Out, or_nothing};
use crate::resources::volume::{Volume, read_all};
use crate::session::{Session, call, millis, request_id, unconfirmed, waiting_call};
use import::ImportVolumeArgs;

/// How long `volume delete` waits. A reachable host removes the file immediately.
const DELETE_WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// List volumes, including abandoned ones and those of deleted VMs.
    ///
    /// `FULL` is the share of the file system that is used, as a running guest with the agent reports it.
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
    /// Write a consistent raw image of a volume to a file, or to standard output.
    ///
    /// It works from any node or context. A QEMU guest keeps running, and other guests must be stopped. The file is
    /// sparse, and `volume import` reads it back.
    #[command(
        after_help = "Examples:\n  blixard volume export shop/db:data db.img\n  blixard volume export shop/db:data - | zstd > db.img.zst"
    )]
    Export(export::ExportVolumeArgs),
    /// Replace or create a VM's volumes with copies of another VM's volumes of the same names.
    ///
    /// The VMs may differ in their tenant and their host. A QEMU source keeps running. The target restarts once the copy is
    /// complete, and its replaced data is kept as a snapshot.
    #[command(
        after_help = "Examples:\n  blixard volume copy shop/db staging/db\n  blixard volume copy shop/db:data staging/db --snapshot before-import --confirm"
    )]
    Copy(copy::CopyVolumesArgs),
    /// Delete a volume and its data, and wait until its host has removed it.
    ///
    /// Fails while a VM that should run uses the volume. Afterwards, the VM can be scheduled on any host, with a new
    /// volume.
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  blixard volume delete shop/db:data --confirm\n  blixard volume delete shop/db:data --instance 3 --confirm"
    )]
    Delete(DeleteVolumeArgs),
    /// Abandon a VM's volumes, so that it can run on another host with new ones.
    ///
    /// Use this when a host is permanently lost, and `backup restore` has nothing to restore.
    ///
    /// The images are not deleted, and the VM never uses them again. If the
    /// host comes back, they use disk space until `volume delete --instance` removes them. For a shared volume, this
    /// declares that the lost host can no longer write to it.
    #[command(
        after_help = "Examples:\n  blixard volume forget shop/db --dry-run\n  blixard volume forget shop/db:data --confirm"
    )]
    Forget(ForgetVolumesArgs),
    /// Decide on which data a waiting VM starts.
    ///
    /// A VM waits if only another cluster has backups of it, or if a recovery or an unfinished update has left its data in
    /// doubt. `vm explain` names the choices, and a restore is one too. No image is deleted.
    #[command(
        after_help = "Examples:\n  blixard volume choose shop/db --empty\n  blixard volume choose shop/db --node beta"
    )]
    Choose(choose::ChooseArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DeleteVolumeArgs {
    /// Volume name: `vm:volume` or `tenant/vm:volume`.
    #[arg(value_name = "VOLUME")]
    pub(crate) volume: VolumeId,
    /// Delete this abandoned instance of the volume. `volume list` shows the number.
    #[arg(long, value_name = "NUMBER")]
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

pub(super) async fn run(session: &mut Session<'_>, command: VolumeCommand) -> Result {
    match command {
        VolumeCommand::List { tenant, stale } => list(session, tenant, stale.stale).await,
        VolumeCommand::Import(args) => import::run(session, &args).await,
        VolumeCommand::Export(args) => export::run(session, &args).await,
        VolumeCommand::Copy(args) => copy::run(session, args).await,
        VolumeCommand::Delete(args) => delete(session, &args).await,
        VolumeCommand::Choose(args) => choose::run(session, &args).await,
        VolumeCommand::Forget(args) => forget(session, &args).await,
    }
}

async fn list(session: &mut Session<'_>, tenant: Option<TenantName>, stale: bool) -> Result {
    let mut volumes = read_all(session, tenant.as_ref(), stale).await?;
    if !session.quiet || session.format == Format::Json {
        volumes.measure(session, tenant.as_ref()).await;
    }
    let names = volumes.volumes.iter().map(|volume| &volume.volume);
    session.print_list(&volumes, names, "no volumes", |out| write_table(out, &volumes.volumes))
}

async fn delete(session: &mut Session<'_>, args: &DeleteVolumeArgs) -> Result {
    let dry_run = args.dry_run || !args.confirm;
    let wait = if args.no_wait || dry_run { Duration::ZERO } else { DELETE_WAIT };
    let request = DeleteVolumeRequest {
        request_id: request_id()?,
        volume: args.volume.to_string(),
        wait_ms: millis(wait),
        dry_run,
        life: args.instance,
    };
    let announcement = (!wait.is_zero())
        .then(|| format!("waiting up to {} for the host to remove {}", duration(wait), args.volume));
    let mut client = session.volumes();
    let response = session.announce_wait(announcement, client.delete(waiting_call(request, wait))).await?;
    let gone = response.gone;
    let deletion = Deletion { volume: Volume::from(response.volume.unwrap_or_default()), gone, dry_run };
    let done = gone || args.no_wait || dry_run;
    let written = session.print(&deletion, |out| if done { write_deletion(out, &deletion) } else { Ok(()) });
    if dry_run && !args.dry_run {
        return written.and(Err(unconfirmed()));
    }
    if done {
        return written;
    }
    let Volume { volume, node, host_lost: lost, .. } = deletion.volume;
    let hint = if lost && args.instance.is_some() {
        "the host removes it when it comes back".to_owned()
    } else if lost {
        format!(
            "the host removes it when it comes back; to continue without the host, run `blixard volume \
             forget {volume}`"
        )
    } else {
        "the deletion continues in the background; check it with `blixard volume list`".to_owned()
    };
    let state = if lost { ", which is lost" } else { "" };
    Err(Failure::unfinished(format!("volume {volume} has not been removed yet by {node}{state}")).hint(hint))
}

async fn forget(session: &mut Session<'_>, args: &ForgetVolumesArgs) -> Result {
    let dry_run = args.dry_run || !args.confirm;
    let request = ForgetVolumesRequest {
        request_id: request_id()?,
        vm: args.target.vm.to_string(),
        name: args.target.name.as_ref().map_or_default(ToString::to_string),
        dry_run,
    };
    let response = session.volumes().forget(call(request)).await?.into_inner();
    for warning in &response.warnings {
        session.reporter.warning(one_line(warning));
    }
    let convert = |v1::ForgottenVolume { volume, node, size_mib, life: instance, image }| ForgottenVolume {
        volume,
        node,
        size_mib,
        instance,
        image,
    };
    let forgotten = Forgotten { forgotten: response.volumes.into_iter().map(convert).collect(), dry_run };
    session.print(&forgotten, |out| write_forgotten(out, &forgotten))?;
    if dry_run && !args.dry_run { Err(unconfirmed()) } else { Ok(()) }
}

/// The JSON output of `blixard volume delete`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Deletion {
    /// The volume as it was before it was deleted.
    #[serde(flatten)]
    volume: Volume,
    gone: bool,
    dry_run: bool,
}

/// The JSON output of `blixard volume forget`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Forgotten {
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
    #[serde(skip)]
    image: String,
}

fn write_table(out: &mut Out<'_>, volumes: &[Volume]) -> io::Result<()> {
    let mut table = Table::new(["VOLUME", "NODE", "SIZE", "FULL", "STATE", "USE", "IMAGE", "DATA"]);
    table.wide_only(&["DATA"]);
    if volumes.iter().all(|volume| volume.space.is_none()) {
        table.hide(&["FULL"]);
    }
    for volume in volumes {
        let abandoned = format!("abandoned, instance {}", volume.instance);
        let state = if volume.status == "abandoned" { abandoned } else { volume.status.to_owned() };
        let lost = if volume.host_lost { " (lost)" } else { "" };
        table.row([
            volume.volume.clone(),
            format!("{}{lost}", volume.node),
            or_nothing(volume.known_size_mib().map(mebibytes)),
            or_nothing(volume.space.map(|space| format!("{}%", space.percent_full))),
            state,
            volume.usage.to_owned(),
            one_line(&volume.image),
            or_nothing(volume.data.as_deref().map(one_line)),
        ]);
    }
    table.write(out)
}

fn write_deletion(out: &mut Out<'_>, deletion: &Deletion) -> io::Result<()> {
    let Deletion { volume: Volume { volume, node, image, .. }, gone, dry_run } = deletion;
    match (dry_run, gone) {
        _ if Backing::decode(image).is_in_place() => {
            let verb = if *dry_run { "would be released" } else { "released" };
            writeln!(out, "{volume}: {verb}; {} stays on {node}", one_line(image))
        }
        (true, _) => {
            let size = deletion.volume.size_text();
            writeln!(out, "{volume}: would be deleted from {node}, with all its data ({size})")
        }
        (false, true) => writeln!(out, "{volume}: deleted"),
        (false, false) => writeln!(out, "{volume}: deleting"),
    }
}

fn write_forgotten(out: &mut Out<'_>, forgotten: &Forgotten) -> io::Result<()> {
    for ForgottenVolume { volume, node, size_mib, instance, image, .. } in &forgotten.forgotten {
        let (abandoned, stays, takes) = if forgotten.dry_run {
            ("would be abandoned", "would remain, unused", "would use")
        } else {
            ("abandoned", "remains, unused", "uses")
        };
        let backing = Backing::decode(image);
        let delete = format!("`blixard volume delete {volume} --instance {instance} --confirm`");
        if backing.is_in_place() {
            let path = one_line(image);
            writeln!(
                out,
                "{volume}: {abandoned}; {path} stays on {node}, even after you release it with {delete}"
            )?;
        } else if *size_mib == 0 {
            writeln!(out, "{volume}: {abandoned}; its data on {node} {stays}")?;
        } else {
            let space = backing
                .size_mib(*size_mib)
                .map_or_else(|| "disk space".to_owned(), |size| format!("{size} MiB"));
            writeln!(
                out,
                "{volume}: {abandoned}; it {takes} {space} on {node} until you run {delete}, which destroys its data"
            )?;
        }
    }
    Ok(())
}
