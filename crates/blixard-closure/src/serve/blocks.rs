//! `BlockService`: serves the hashes and blocks of the store paths that are regular files.

use std::io;
use std::path::{Path, PathBuf};

use blixard_api::v1::block_request::{Blocks, Hashes, Request as Kind};
use blixard_api::v1::block_service_server::BlockService;
use blixard_api::v1::{BlockRequest, BlockResponse};
use blixard_convert::closure_from;
use blixard_core::store::delta::{BLOCKS_PER_REQUEST, HASHES_PER_REQUEST};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use super::relay::{Membership, open_with_blocks};
use super::{ClosureServer, record_at};
use crate::block_file::BlockFile;

const ZSTD_LEVEL: i32 = 1;

#[tonic::async_trait]
impl BlockService for ClosureServer {
    type ReadStream = BoxStream<'static, Result<BlockResponse, Status>>;

    async fn read(
        &self,
        request: Request<Streaming<BlockRequest>>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let caller = (self.caller)(request.extensions());
        let mut requests = request.into_inner();
        let Some(BlockRequest { request: Some(Kind::Closure(closure)), partial, .. }) =
            requests.message().await?
        else {
            return Err(Status::invalid_argument("the first message must specify the closure"));
        };
        let closure = closure_from(Some(closure))?;
        let manifest = match self.downloads.manifest(&closure) {
            Some(manifest) if partial => manifest,
            _ => self.manifest_of(&closure).await?,
        };
        let mut membership = Membership::new(&self.chains);
        let slot = self.turn(caller).await?;
        let throttle = self.throttle.clone();
        let responses = requests.and_then(move |BlockRequest { path, request, offer_relay, .. }| {
            let _held_until_the_stream_ends = &slot;
            let relay = match caller {
                Some(caller) if offer_relay => membership.join((closure.closure_digest, path), caller),
                _ => None,
            };
            let file = record_at(&manifest, path).map(|record| record.path.clone());
            let throttle = throttle.clone();
            async move {
                let file = file?;
                let response = read(file.as_path().to_owned(), request, partial)
                    .await
                    .map_err(|error| Status::unavailable(format!("{file}: {error}")))?;
                throttle.wait(payload_bytes(&response)).await;
                Ok(BlockResponse { relay: relay.map(|node| node.0), ..response })
            }
        });
        Ok(Response::new(responses.boxed()))
    }
}

async fn read(path: PathBuf, request: Option<Kind>, partial: bool) -> io::Result<BlockResponse> {
    let reading = match &request {
        Some(Kind::Blocks(blocks)) if partial => {
            let file = open_with_blocks(&path, &blocks.numbers).await?;
            tokio::task::spawn_blocking(move || respond_from(file, request))
        }
        _ => tokio::task::spawn_blocking(move || respond(&path, request)),
    };
    reading.await?
}

pub(crate) fn payload_bytes(response: &BlockResponse) -> usize {
    response.data.len() + size_of_val(response.hashes.as_slice())
}

pub(crate) fn respond(path: &Path, request: Option<Kind>) -> io::Result<BlockResponse> {
    respond_from(BlockFile::open(path)?, request)
}

fn respond_from(file: Option<BlockFile>, request: Option<Kind>) -> io::Result<BlockResponse> {
    let mut response = BlockResponse::default();
    match (request, file) {
        (Some(Kind::Describe(_)), None) => {}
        (Some(Kind::Describe(_)), Some(file)) => {
            (response.file_size, response.executable) = (Some(file.size), file.executable);
        }
        (Some(Kind::Hashes(Hashes { first, count })), Some(file)) if count <= HASHES_PER_REQUEST => {
            response.hashes = file.hashes(first..first.saturating_add(count))?;
        }
        (Some(Kind::Blocks(Blocks { numbers, compress })), Some(file))
            if numbers.len() <= BLOCKS_PER_REQUEST =>
        {
            let mut data = Vec::new();
            file.read(&numbers, &mut data)?;
            let packed = compress.then(|| zstd::bulk::compress(&data, ZSTD_LEVEL)).transpose()?;
            let packed = packed.filter(|packed| packed.len() < data.len());
            (response.compressed, response.data) = (packed.is_some(), packed.unwrap_or(data).into());
        }
        _ => return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid request for blocks")),
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use blixard_api::v1::block_request::Describe;

    use super::*;

    fn blocks(numbers: &[u32]) -> Kind {
        Kind::Blocks(Blocks { numbers: numbers.to_vec(), compress: false })
    }

    #[test]
    fn symbolic_link_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::fs::write(dir.path().join("secret"), "key").unwrap();
        std::os::unix::fs::symlink("secret", &link).unwrap();
        assert_eq!(respond(&link, Some(Kind::Describe(Describe {}))).unwrap().file_size, None);
        respond(&link, Some(blocks(&[0]))).unwrap_err();
    }

    #[test]
    fn requests_past_a_limit_are_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(5000 * 4096).unwrap();
        assert_eq!(respond(file.path(), Some(blocks(&[4999; 64]))).unwrap().data.len(), 64 * 4096);
        for request in [
            blocks(&[0; 65]),
            blocks(&[4999, 5000]),
            blocks(&[u32::MAX]),
            Kind::Hashes(Hashes { first: 0, count: 4097 }),
        ] {
            assert_eq!(respond(file.path(), Some(request)).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        }
    }
}
