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
use super::service::{not_a_host, status};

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
        let (files, readers) = self.files.clone().ok_or_else(not_a_host)?;
        let Ok(turn) = readers.try_acquire_owned() else {
            let text = format!("{READERS_MAX} other commands are reading files there; try again later");
            return Err(Status::failed_precondition(text));
        };
        let (sender, parts) = mpsc::channel(PARTS_QUEUED);
        let work = async move {
            let _turn = turn;
            let part_sender = sender.clone();
            let sink = move |part| part_sender.blocking_send(Ok(view(part))).is_ok();
            let result = files.read_files(query, repository, Box::new(sink)).await;
            drop(sender.send(result.map(|()| Part::End(End::default())).map_err(status)).await);
        };
        // The stream drives the work, so a caller that disconnects cancels it.
        let work = work.into_stream().filter_map(|()| std::future::ready(None));
        let parts = stream::select(ReceiverStream::new(parts), work);
        Ok(Response::new(parts.map(|part| part.map(|part| v1::FilesPart { part: Some(part) })).boxed()))
    }
}
