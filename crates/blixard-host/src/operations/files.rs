//! `HostFileService`: streams files from a snapshot or a backup to a server.

use std::sync::Arc;

use blixard_api::v1::files_part::{End, Part};
use blixard_api::v1::host_file_service_server::{HostFileService, HostFileServiceServer};
use blixard_api::v1::{self, HostFilesRequest};
use blixard_convert::{decode_json, decode_repository};
use blixard_core::ports::files::{FileEntry, FilesPart, VolumeFiles};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::Operations;

/// Each reader of a backup has restic's index in memory.
const READERS_MAX: usize = 4;
const PARTS_QUEUED: usize = 4;

impl Operations {
    #[must_use]
    pub fn with_files(self, files: Arc<dyn VolumeFiles>) -> Self {
        Self { files: Some((files, Arc::new(Semaphore::new(READERS_MAX)))), ..self }
    }

    /// Creates the gRPC service, which only servers may call.
    pub fn file_service(&self) -> HostFileServiceServer<Self> {
        HostFileServiceServer::new(self.clone())
    }
}

fn view(part: FilesPart) -> Part {
    match part {
        FilesPart::Archive(bytes) => Part::Archive(bytes.into()),
        FilesPart::Entry(FileEntry { name, mode, uid, gid, size_bytes, modified_at_ms, link }) => {
            Part::Entry(v1::FileEntry { name, mode, uid, gid, size_bytes, modified_at_ms, link })
        }
    }
}

#[tonic::async_trait]
impl HostFileService for Operations {
    type ReadStream = BoxStream<'static, Result<v1::FilesPart, Status>>;

    async fn read(&self, request: Request<HostFilesRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let HostFilesRequest { query, repository } = request.into_inner();
        let query = decode_json("query", &query)?;
        let repository = repository.map(|repository| decode_repository(Some(repository))).transpose()?;
        let (files, readers) =
            self.files.clone().ok_or_else(|| Status::failed_precondition("this node is not a host"))?;
        let busy = |_| {
            Status::failed_precondition(format!(
                "{READERS_MAX} other commands are reading files there; try again later"
            ))
        };
        let (turn, (sender, parts)) =
            (readers.try_acquire_owned().map_err(busy)?, mpsc::channel(PARTS_QUEUED));
        let work = async move {
            let _turn = turn;
            let part_sender = sender.clone();
            let result = files
                .read_files(
                    query,
                    repository,
                    Box::new(move |part| part_sender.blocking_send(Ok(view(part))).is_ok()),
                )
                .await;
            drop(
                sender.send(result.map(|()| Part::End(End::default())).map_err(super::service::status)).await,
            );
        };
        // The stream drives the work, so a caller that disconnects cancels it.
        let parts = stream::select(
            ReceiverStream::new(parts),
            work.into_stream().filter_map(|()| std::future::ready(None)),
        );
        Ok(Response::new(parts.map(|part| part.map(|part| v1::FilesPart { part: Some(part) })).boxed()))
    }
}
