//! `blixard volume import`: checks the file and the volume, then streams the disk to the local daemon.

mod disk;
mod target;

use blixard_proto::v1::import_volume_request::{End, Header, Part};
use blixard_proto::v1::{ImportVolumeRequest, ListNodesRequest, ListVolumesRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::progress::{Reporter, bar};
use super::{Session, call, vm};
use crate::args::volume::ImportVolumeArgs;
use crate::connect::Target;
use crate::error::{ErrorKind, Failure};
use crate::output::volume::{self, Imported};
use disk::Disk;
use target::Cluster;

/// Number of disk import messages queued for the daemon, of at most 1 MiB each.
const PARTS_QUEUED: usize = 4;

pub(super) async fn run(
    session: &mut Session<'_>,
    daemon: &Target,
    args: &ImportVolumeArgs,
) -> Result<(), Failure> {
    let disk = Disk::open(&args.file)?;
    let cluster = read_cluster(session, args).await?;
    let target = target::find(&cluster, &args.volume, args.replace)?;
    if let Target::Api(api) = daemon {
        session.channel =
            Box::pin(api.connect_to(&target.node)).await?.ok_or_else(|| unreachable_host(&target.node))?;
    }
    let volume = args.volume.to_string();
    let size_bytes = disk.size();
    let header =
        Header { volume: volume.clone(), node: target.node.clone(), size_bytes, replace: args.replace };
    let (path, data_bytes) = upload(session, header, disk).await?;
    if let Some(size_mib) = target.size_mib.filter(|size_mib| size_bytes.div_ceil(1 << 20) > *size_mib) {
        session.reporter.warning(format_args!(
            "the disk is larger than the volume's {size_mib} MiB; raise the size in the flake, so that the \
             host reserves enough space"
        ));
    }
    let imported = Imported { volume, node: target.node, path, size_bytes, data_bytes };
    session.print(&imported, |out| volume::imported(out, &imported))?;
    let vm = &args.volume.vm;
    session.reporter.line(match cluster.vm {
        Some(_) => format!("{vm} uses the disk from its next start: `blixard vm start {vm}`"),
        None => format!("{vm} is not deployed yet; it uses the disk once `blixard deploy` starts it"),
    });
    Ok(())
}

fn unreachable_host(node: &str) -> Failure {
    let text = format!("the disk must be sent to {node}, which does not respond at any address of the token");
    Failure::new(ErrorKind::Refused, text)
        .hint(format!("run the command on {node}, or with an SSH context for it"))
}

async fn read_cluster(session: &Session<'_>, args: &ImportVolumeArgs) -> Result<Cluster, Failure> {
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
async fn upload(session: &mut Session<'_>, header: Header, disk: Disk) -> Result<(String, u64), Failure> {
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
) -> Result<u64, Failure> {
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
        (extent, disk) = read.map_err(|panic| Failure::new(ErrorKind::Internal, panic))?;
        part = match extent? {
            Some(extent) => {
                data_bytes += extent.data.len() as u64;
                let done = extent.offset;
                let size = disk.size();
                reporter.status_line(&format!(
                    "importing [{}] {} of {} MiB",
                    bar(done, size),
                    done >> 20,
                    size >> 20
                ));
                Part::Extent(extent)
            }
            None => Part::End(End {}),
        };
    }
}
