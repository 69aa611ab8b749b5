//! `VolumeFileService`: finds the volume of a path, and relays its files from a host.

use std::path::Path;

use blixard_api::hint::with_hint;
use blixard_api::v1::files_part::{End, Part};
use blixard_api::v1::volume_file_service_server::VolumeFileService;
use blixard_api::v1::{
    BackupSource, FileEntry, FilesPart, HostFilesRequest, OpenRepository, ReadFilesRequest,
};
use blixard_convert::{encode_json, vm_id};
use blixard_core::access::state::TenantRole;
use blixard_core::data::state::Images;
use blixard_core::ports::files::{FilesQuery, FilesSource};
use blixard_model::codec::HasBacking;
use blixard_model::{NodeId, SnapshotName, VmId};
use futures_util::{StreamExt as _, stream};
use tonic::{Request, Response, Status};

use super::{DataApi, refused};
use crate::service::{Reply, ResponseStream, parse_optional};
use crate::status;

const PATH_MAX: usize = 4096;

/// A snapshot or a backup, and the host that reads it.
struct Found {
    source: FilesSource,
    volumes: Images,
    node: NodeId,
    repository: Option<OpenRepository>,
    end: End,
}

impl DataApi {
    async fn find_snapshot(&self, vm: &VmId, name: &SnapshotName) -> Result<Found, Status> {
        self.server.linearize().await?;
        self.server.state.read(|state| {
            let snapshot = state.known_snapshot(vm, name).map_err(refused)?;
            state.data_host(vm, snapshot.node).map_err(refused)?;
            Ok(Found {
                source: FilesSource::Snapshot(vm.clone(), snapshot.key(name)),
                volumes: snapshot.volumes.clone(),
                node: snapshot.node,
                repository: None,
                end: End { taken_at_ms: snapshot.taken.0, ..End::default() },
            })
        })
    }

    async fn find_backup(&self, vm: &VmId, source: &BackupSource, id: &str) -> Result<Found, Status> {
        let mut reader = self.reader(source, vm).await?;
        let all = reader.list().await?;
        if id.is_empty() {
            reader.check_unambiguous(&all, self.server.clock.wall())?;
        }
        let listed = reader.find(&all, id)?;
        let volumes = reader.downloads(listed).await?.pop().map_or_default(|download| download.volumes);
        let source = FilesSource::Backup(listed.id.clone());
        let end = End { backup: listed.id.clone(), taken_at_ms: listed.taken.0 };
        Ok(Found { source, volumes, node: reader.node, repository: Some(reader.repository), end })
    }
}

/// The response for a path that is in no volume: the mount points below it.
fn above(
    request: &ReadFilesRequest,
    mounts: &[String],
    end: End,
) -> Result<ResponseStream<FilesPart>, Status> {
    let below = mounts.iter().filter(|mount| !request.extract && Path::new(mount).starts_with(&request.path));
    let entries: Vec<_> = below
        .map(|name| Part::Entry(FileEntry { name: name.clone(), mode: 0o040_000, ..FileEntry::default() }))
        .collect();
    if entries.is_empty() {
        let hint = format!("name a path in {}, or write `VOLUME:/path`", mounts.join(" or "));
        return Err(with_hint(
            Status::not_found(format!("{} is not on a volume of this copy", request.path)),
            &hint,
        ));
    }
    let parts = entries.into_iter().chain([Part::End(end)]);
    Ok(Box::pin(stream::iter(parts.map(|part| Ok(FilesPart { part: Some(part) })))))
}

#[tonic::async_trait]
impl VolumeFileService for DataApi {
    type ReadStream = ResponseStream<FilesPart>;

    async fn read(&self, request: Request<ReadFilesRequest>) -> Reply<Self::ReadStream> {
        let (request, caller) = self.server.called(request)?;
        let source = request.source.clone().unwrap_or_default();
        let vm = vm_id(&source.vm)?;
        let snapshot = parse_optional::<SnapshotName>(&request.snapshot)?;
        if request.path.len() > PATH_MAX {
            return Err(Status::invalid_argument(format!("a path has at most {PATH_MAX} bytes")));
        }
        let action = match (&snapshot, request.extract) {
            (None, false) => "backup files",
            (None, true) => "backup cp",
            (_, false) => "snapshot files",
            _ => "snapshot cp",
        };
        caller.describe(action, &request.path);
        caller.require_on(&vm, TenantRole::Deployer)?;
        let Found { source, volumes, node, repository, end } = match snapshot {
            Some(name) => self.find_snapshot(&vm, &name).await?,
            None => self.find_backup(&vm, &source, &request.backup).await?,
        };
        let located = self.server.state.read(|state| state.locate_file(&vm, &volumes, &request.path));
        let host = self.server.state.read(|state| state.name_of(node));
        let (volume, path) = match located {
            Ok(found) => found,
            Err(mounts) => return above(&request, &mounts, end).map(Response::new),
        };
        let is_share = volumes.get(&volume).is_some_and(|volume| volume.backing().is_directory());
        let query =
            encode_json("query", &FilesQuery { source, volume, is_share, path, extracts: request.extract })?;
        let failed = move |error: Status| {
            status::or_unreachable(error, |cause| {
                Status::unavailable(format!("cannot reach {host}: {cause}"))
            })
        };
        let mut client = self.hosts.files_of(node).await?;
        let parts = client.read(HostFilesRequest { query, repository }).await.map_err(&failed)?;
        Ok(Response::new(Box::pin(parts.into_inner().map(move |part| match part.map_err(&failed)?.part {
            Some(Part::End(_)) => Ok(FilesPart { part: Some(Part::End(end.clone())) }),
            part => Ok(FilesPart { part }),
        }))))
    }
}
