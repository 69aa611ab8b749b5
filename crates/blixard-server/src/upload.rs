//! The upload call, which sends sources to the builder and keeps them there until the call ends.
//!
//! The client offers its store paths. The server adds GC roots for them, and requests those that the store lacks. The
//! client sends each in chunks, which the [`UploadSpool`](blixard_core::ports::sources::UploadSpool) verifies and imports.
//! The server confirms each path, and then that all are present. This module rejects messages in any other order.

use std::collections::BTreeSet;
use std::time::Duration;

use blixard_api::v1::upload_request::{NarEnd, Offer, Part};
use blixard_api::v1::upload_response::{Event, Taken, Wanted};
use blixard_api::v1::{UploadRequest, UploadResponse};
use blixard_convert::offered_source;
use blixard_core::ports::sources::ContentSource;
use blixard_core::store::gc_roots::upload_root;
use blixard_model::{StorePath, UploadId};
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;
use tonic::Status;

use crate::roots::BuildsInFlight;
use crate::{Builder, Server, status};

/// Maximum number of sources per upload: the flake itself and its inputs that are local to the caller.
const SOURCES_MAX: usize = 1000;

/// How long to wait for the next message of a client's upload.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// How long to wait for the first chunk of an upload. The caller first copies the wanted local inputs into its own
/// store.
const FIRST_CHUNK_TIMEOUT: Duration = Duration::from_mins(15);

/// Number of responses buffered for an uploading client. There is one for its list of sources and one per source, and
/// the client reads each before it continues.
pub(crate) const ANSWERS_QUEUED: usize = 8;

/// Receives the flake sources that the builder lacks, and keeps all offered sources until the caller ends the call.
pub(crate) async fn run(
    server: &Server,
    in_flight: &BuildsInFlight,
    parts: impl Stream<Item = Result<UploadRequest, Status>> + Send,
    answers: &mpsc::Sender<UploadResponse>,
) -> Result<(), Status> {
    let builder = server.builder.as_ref().ok_or_else(status::not_a_builder)?;
    tokio::pin!(parts);
    let mut parts = Parts { stream: parts, next_timeout: IDLE_TIMEOUT };
    let Some(Part::Offer(offer)) = parts.next().await? else {
        return Err(Status::invalid_argument("an upload must begin with an offer"));
    };
    let offered = sources(&offer)?;
    let upload = UploadId(server.entropy.id());
    // The guard keeps the GC roots of the uploaded sources until it is dropped.
    let _guard = in_flight.begin_upload(upload);
    let wanted = wanted(builder, upload, offered, answers).await?;
    parts.next_timeout = FIRST_CHUNK_TIMEOUT;
    for source in wanted {
        let path = source.path().to_string();
        take(builder, source, &mut parts).await?;
        answer(answers, Event::Taken(Taken { path })).await;
    }
    // Hold the uploaded sources' GC roots until the caller closes the stream.
    match parts.stream.next().await.transpose()? {
        None => Ok(()),
        Some(_) => Err(Status::invalid_argument("unexpected message after the last source")),
    }
}

fn sources(offer: &Offer) -> Result<Vec<ContentSource>, Status> {
    if offer.sources.len() > SOURCES_MAX {
        return Err(Status::invalid_argument(format!("an upload may offer at most {SOURCES_MAX} sources")));
    }
    let sources: Result<BTreeSet<_>, _> = offer.sources.iter().map(offered_source).collect();
    Ok(sources?.into_iter().collect())
}

/// Adds GC roots for all flake sources that the client offers, and asks it to upload the missing ones. The roots come
/// first, so that neither existing nor uploaded paths can be collected.
async fn wanted(
    builder: &Builder,
    upload: UploadId,
    offered: Vec<ContentSource>,
    answers: &mpsc::Sender<UploadResponse>,
) -> Result<Vec<ContentSource>, Status> {
    let paths: Vec<StorePath> = offered.iter().map(|source| source.path().clone()).collect();
    let roots = paths.iter().map(|path| (upload_root(upload, path), path.clone())).collect();
    builder.store.reserve_roots(roots).await.map_err(|error| status::root(&error))?;
    let missing = builder.store.missing(paths).await.map_err(|error| status::nix_command(&error))?;
    let missing: BTreeSet<StorePath> = missing.into_iter().collect();
    let wanted: Vec<_> = offered.into_iter().filter(|source| missing.contains(source.path())).collect();
    let paths = wanted.iter().map(|source| source.path().to_string()).collect();
    answer(answers, Event::Wanted(Wanted { paths })).await;
    Ok(wanted)
}

async fn take(
    builder: &Builder,
    source: ContentSource,
    parts: &mut Parts<impl Stream<Item = Result<UploadRequest, Status>> + Unpin>,
) -> Result<(), Status> {
    let path = source.path().clone();
    let mut incoming = builder.spool.take(source).await.map_err(|error| status::take(&error))?;
    loop {
        match parts.next().await? {
            Some(Part::Nar(bytes)) => incoming.piece(&bytes).await.map_err(|error| status::take(&error))?,
            Some(Part::End(NarEnd {})) => break,
            Some(Part::Offer(_)) => {
                return Err(Status::invalid_argument("an upload may contain only one offer"));
            }
            None => return Err(Status::aborted(format!("the upload of {path} ended prematurely"))),
        }
    }
    incoming.finish().await.map_err(|error| status::take(&error))?;
    tracing::info!(%path, "received a source");
    Ok(())
}

/// The messages of a client's upload stream.
struct Parts<S> {
    stream: S,
    /// Timeout for the next message of the upload.
    next_timeout: Duration,
}

impl<S: Stream<Item = Result<UploadRequest, Status>> + Unpin> Parts<S> {
    async fn next(&mut self) -> Result<Option<Part>, Status> {
        let limit = std::mem::replace(&mut self.next_timeout, IDLE_TIMEOUT);
        let part = tokio::time::timeout(limit, self.stream.next()).await;
        let seconds = limit.as_secs();
        let timed_out =
            |_| Status::deadline_exceeded(format!("the upload timed out after {seconds} s without data"));
        match part.map_err(timed_out)?.transpose()? {
            None => Ok(None),
            Some(UploadRequest { part: Some(part) }) => Ok(Some(part)),
            Some(UploadRequest { part: None }) => {
                Err(Status::invalid_argument("the upload contains an empty message"))
            }
        }
    }
}

/// Sends a response to the uploading client. A disconnected caller is not an error: dropping the call cancels the work.
async fn answer(answers: &mpsc::Sender<UploadResponse>, event: Event) {
    let _ = answers.send(UploadResponse { event: Some(event) }).await;
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_first_chunk_has_long_timeout() {
        let piece = |minutes| async move {
            let at = tokio::time::Instant::now() + Duration::from_mins(minutes);
            tokio::time::sleep_until(at).await;
            Ok(UploadRequest { part: Some(Part::End(NarEnd {})) })
        };
        let stream = Box::pin(stream::iter([10, 0, 2]).then(piece));
        let mut parts = Parts { stream, next_timeout: FIRST_CHUNK_TIMEOUT };
        assert!(parts.next().await.unwrap().is_some(), "the first chunk may take ten minutes");
        assert!(parts.next().await.unwrap().is_some());
        assert_eq!(parts.next().await.unwrap_err().code(), tonic::Code::DeadlineExceeded);
    }
}
