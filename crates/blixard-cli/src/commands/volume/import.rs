//! `blixard volume import`: checks the file and the volume, then streams the disk to the local daemon.

mod disk;
mod target;

use std::io::{self, Write as _};
use std::path::PathBuf;

use blixard_api::v1::import_volume_request::{End, Header, Part};
use blixard_api::v1::{ImportVolumeRequest, ListNodesRequest, ListVolumesRequest};
use blixard_api::view::one_line;
use blixard_model::definition::{Definition, VolumeKind};
use blixard_model::{Backing, NameError, VolumeId};
use clap::Args;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::args::no_stream;
use crate::connect::Target;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::Out;
use crate::resources::vm;
use crate::session::{Session, call};
use crate::terminal::progress::{Reporter, bar};
use disk::Disk;
use target::Cluster;

/// Number of disk import messages queued for the daemon, of at most 1 MiB each.
const PARTS_QUEUED: usize = 4;

#[derive(Debug, Args)]
pub(crate) struct ImportVolumeArgs {
    /// Volume name: `vm:volume` or `tenant/vm:volume`. For a microvm.nix guest, the file name of the volume's `image`
    /// also works.
    #[arg(value_name = "VM:VOLUME", value_parser = volume_or_image)]
    pub(crate) volume: VolumeId,
    /// A raw disk image or a block device, or a directory for a relative share.
    #[arg(value_name = "FILE", value_parser = no_stream())]
    pub(crate) file: PathBuf,
    /// Replace the volume's current disk, which is kept in the same directory as `VOLUME.replaced-N`.
    #[arg(long)]
    pub(crate) replace: bool,
    /// Confirm that the disk was written with the VM's generated secrets, or does not depend on them.
    #[arg(long)]
    pub(crate) same_secrets: bool,
}

/// Derives a volume's name from a file name in the same way as `nameOf` in modules/guest/from-microvm.nix.
fn volume_or_image(text: &str) -> Result<VolumeId, NameError> {
    let Some((vm, image)) = text.split_once(':') else { return text.parse() };
    let file = image.rsplit('/').next().unwrap_or(image);
    format!("{vm}:{}", file.to_ascii_lowercase().replace(['_', '.', ' '], "-")).parse()
}

pub(super) async fn run(session: &mut Session<'_>, args: &ImportVolumeArgs) -> Result {
    let disk = Disk::open(&args.file)?;
    let cluster = read_cluster(session, args).await?;
    let spec = cluster.vm.as_ref().and_then(|vm| crate::resources::spec::parse(&vm.spec).ok());
    if let Some(volume) = spec
        .iter()
        .flat_map(Definition::storage)
        .find(|volume| volume.name == args.volume.name.as_str() && volume.kind == VolumeKind::Local)
    {
        check_form(args, &volume.image())?;
    }
    let target = target::find(&cluster, &args.volume, args.replace)?;
    if !args.same_secrets {
        target::check_secrets(&cluster)?;
    }
    if let Target::Api(api) = session.target {
        session.channel =
            Box::pin(api.connect_to(&target.node)).await?.ok_or_else(|| unreachable_host(&target.node))?;
    }
    let volume = args.volume.to_string();
    let size_bytes = disk.size();
    let header =
        Header { volume: volume.clone(), node: target.node.clone(), size_bytes, replace: args.replace };
    let mut opened = Some(disk);
    let attempt = async |session: &mut Session<'_>| {
        let disk = opened.take().map_or_else(|| Disk::open(&args.file), Ok)?;
        upload(session, Header { size_bytes: disk.size(), ..header.clone() }, disk).await
    };
    let (path, data_bytes) = session.repeat_after_restart(attempt).await?;
    if let Some(size_mib) =
        target.size_mib.filter(|size_mib| !args.file.is_dir() && size_bytes.div_ceil(1 << 20) > *size_mib)
    {
        session.reporter.warning(format_args!(
            "the disk is larger than the volume's {size_mib} MiB; raise the size in the flake, so that the \
             host reserves enough space"
        ));
    }
    let imported = Imported { volume, node: target.node, path, size_bytes, data_bytes };
    session.print(&imported, |out| write_text(out, &imported))?;
    let vm = &args.volume.vm;
    session.reporter.line(match cluster.vm {
        Some(_) => format!("{vm} uses the disk from its next start: `blixard vm start {vm}`"),
        None => format!("{vm} is not deployed yet; it uses the disk once `blixard deploy` starts it"),
    });
    Ok(())
}

fn check_form(ImportVolumeArgs { volume, file, .. }: &ImportVolumeArgs, image: &str) -> Result {
    let (problem, hint) = match (Backing::decode(image), file.is_dir()) {
        (Backing::HostImage(_) | Backing::HostDirectory(_), _) => {
            (format!("uses {image} in place"), "stop the VM, and put the data there")
        }
        (Backing::Directory(_), false) => ("is a share".to_owned(), "name a directory"),
        (Backing::Image(_), true) => ("is a disk".to_owned(), "name the disk image itself"),
        _ => return Ok(()),
    };
    Err(Failure::refused(format!("volume {volume} {problem}")).hint(hint))
}

fn unreachable_host(node: &str) -> Failure {
    let text = format!("the disk must be sent to {node}, which does not respond at any address of the token");
    Failure::refused(text).hint(format!("run the command on {node}, or with an SSH context for it"))
}

async fn read_cluster(session: &Session<'_>, args: &ImportVolumeArgs) -> Result<Cluster> {
    let vm = match vm::get(session, &args.volume.vm, false).await {
        Ok(vm) => Some(vm),
        Err(failure) if failure.kind == ErrorKind::NotFound => None,
        Err(failure) => return Err(failure),
    };
    let request = ListVolumesRequest { tenant: args.volume.vm.tenant().to_string(), stale: false };
    let volumes = session.volumes().list(call(request)).await?.into_inner().volumes;
    let nodes = session.cluster().list_nodes(call(ListNodesRequest::default())).await?.into_inner().nodes;
    Ok(Cluster { vm, volumes, nodes })
}

/// Streams a disk to the daemon. Returns where the daemon stored the disk, and how many bytes of data it has. The call
/// has no timeout, because its duration depends on the size of the disk.
async fn upload(session: &mut Session<'_>, header: Header, disk: Disk) -> Result<(String, u64)> {
    let (sender, parts) = mpsc::channel(PARTS_QUEUED);
    let mut client = session.imports();
    let sending = send(&mut session.reporter, header, disk, sender);
    // The first error ends both sending the disk and waiting for the response. The daemon discards a disk whose end it
    // did not receive.
    let stored = async { Ok::<_, Failure>(client.import(ReceiverStream::new(parts)).await?) };
    let (data_bytes, stored) = tokio::try_join!(biased; sending, stored)?;
    Ok((stored.into_inner().path, data_bytes))
}

async fn send(
    reporter: &mut Reporter<'_>,
    header: Header,
    mut disk: Disk,
    sender: mpsc::Sender<ImportVolumeRequest>,
) -> Result<u64> {
    let mut part = Part::Header(header);
    let mut data_bytes = 0;
    loop {
        let is_last = matches!(part, Part::End(_));
        // A closed channel means that the daemon ended the upload early. Its response carries the reason.
        if sender.send(ImportVolumeRequest { part: Some(part) }).await.is_err() || is_last {
            reporter.status_line("");
            return Ok(data_bytes);
        }
        let read = tokio::task::spawn_blocking(move || (disk.next_extent(), disk)).await;
        let extent;
        (extent, disk) = read.map_err(Failure::internal)?;
        part = match extent? {
            Some(extent) => {
                data_bytes += extent.data.len() as u64;
                let [done_mib, size_mib] = [extent.offset, disk.size()].map(|bytes| bytes >> 20);
                let bar = bar(extent.offset, disk.size());
                reporter.status_line(&format!("importing [{bar}] {done_mib} of {size_mib} MiB"));
                Part::Extent(extent)
            }
            None => Part::End(End {}),
        };
    }
}

/// The JSON output of `blixard volume import`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Imported {
    volume: String,
    node: String,
    /// Where the imported disk is stored until the VM starts.
    path: String,
    size_bytes: u64,
    /// The imported disk's size in bytes, without holes and blocks of zeros.
    data_bytes: u64,
}

fn write_text(out: &mut Out<'_>, imported: &Imported) -> io::Result<()> {
    let Imported { volume, node, path, size_bytes, data_bytes } = imported;
    let [size, data] = [size_bytes, data_bytes].map(|bytes| bytes.div_ceil(1 << 20));
    writeln!(out, "{volume}: imported {size} MiB ({data} MiB of data) to {} on {node}", one_line(path))
}
