//! Uploads the sources of a flake to the builder.
//!
//! ```text
//! offer path and hash of each ─▶ wanted: what the builder lacks ─▶ for each: its NAR ─▶ taken ─▶ held
//! ```
//! Sources are streamed in chunks, so none is ever held in memory in full.

use std::collections::BTreeSet;

use blixard_api::v1::upload_request::{NarEnd, Offer, Part};
use blixard_api::v1::upload_response::Event;
use blixard_api::v1::{OfferedSource, UploadRequest, UploadResponse};
use blixard_model::{Sha256Hash, StorePath};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::error::{Failure, Result};
use crate::flake::{Input, LockedFlake};
use crate::session::Session;
use crate::terminal::progress::Reporter;

/// Chunks queued for sending, so that reading and sending overlap.
const CHUNKS_QUEUED: usize = 4;

/// An open upload call. The builder keeps the uploaded flake sources until this value is dropped.
pub(super) struct Held {
    _parts: mpsc::Sender<UploadRequest>,
    _answers: Streaming<UploadResponse>,
}

/// Sends the parts of a flake that the builder lacks and can never fetch: its source, its lock file and its local inputs.
pub(super) async fn upload_flake(session: &mut Session<'_>, flake: &LockedFlake) -> Result<Held> {
    let flake_source =
        OfferedSource { path: flake.source.path.clone(), nar_hash: flake.source.nar_hash.clone() };
    let lock = flake.lock.iter().map(|lock| offered(&lock.path, &lock.nar_hash));
    let inputs = flake.inputs.iter().filter(|input| input.is_local);
    let inputs = inputs.map(|input| offered(&input.path, &input.nar_hash));
    let mut sources: Vec<OfferedSource> = std::iter::once(flake_source).chain(lock).chain(inputs).collect();
    loop {
        let call = Call::begin(session, sources.clone()).await?;
        let is_wanted = |input: &&Input| call.wanted.iter().any(|path| path == input.path.as_str());
        let unavailable =
            flake.inputs.iter().filter(is_wanted).filter(|input| flake.nix.realise(input).is_err());
        let unavailable: Vec<&str> = unavailable.map(|input| input.path.as_str()).collect();
        if unavailable.is_empty() {
            if call.wanted.contains(&flake.source.path) {
                flake.realise()?;
            }
            return call.send(&mut session.reporter, flake).await;
        }
        // The flake may not use these inputs. If it does, the builder requests them later.
        sources.retain(|source| !unavailable.contains(&source.path.as_str()));
    }
}

/// Sends one flake input to the builder. The input must be in the caller's store.
pub(super) async fn upload_input(
    session: &mut Session<'_>,
    flake: &LockedFlake,
    input: &Input,
) -> Result<Held> {
    let call = Call::begin(session, vec![offered(&input.path, &input.nar_hash)]).await?;
    call.send(&mut session.reporter, flake).await
}

fn offered(path: &StorePath, hash: &Sha256Hash) -> OfferedSource {
    OfferedSource { path: path.to_string(), nar_hash: hash.to_string() }
}

/// An `Upload` call whose offer the builder has answered.
struct Call {
    parts: mpsc::Sender<UploadRequest>,
    answers: Streaming<UploadResponse>,
    wanted: Vec<String>,
}

impl Call {
    async fn begin(session: &mut Session<'_>, sources: Vec<OfferedSource>) -> Result<Self> {
        let (parts, queue) = mpsc::channel(CHUNKS_QUEUED);
        let offered: BTreeSet<String> = sources.iter().map(|source| source.path.clone()).collect();
        // The upload's message queue is empty and its receiver still exists, so sending cannot fail.
        let _ = parts.send(UploadRequest { part: Some(Part::Offer(Offer { sources })) }).await;
        let mut answers = session.deploy().upload(ReceiverStream::new(queue)).await?.into_inner();
        let Event::Wanted(wanted) = answer(&mut answers).await? else {
            return Err(unexpected().into());
        };
        // A builder that could request any path could read everything in this machine's store.
        if let Some(path) = wanted.paths.iter().find(|path| !offered.contains(*path)) {
            let error = format!("the builder requested {path}, which is not part of the flake");
            return Err(
                Failure::refused(error).hint("nothing was uploaded; check that the builder is trustworthy")
            );
        }
        Ok(Self { parts, answers, wanted: wanted.paths })
    }

    async fn send(mut self, reporter: &mut Reporter<'_>, flake: &LockedFlake) -> Result<Held> {
        let mut upload = Upload { parts: self.parts, reporter, flake };
        for path in &self.wanted {
            upload.source(path, &mut self.answers).await?;
        }
        Ok(Held { _parts: upload.parts, _answers: self.answers })
    }
}

struct Upload<'a, 'n> {
    parts: mpsc::Sender<UploadRequest>,
    reporter: &'a mut Reporter<'n>,
    flake: &'a LockedFlake,
}

impl Upload<'_, '_> {
    /// Returns whether the builder is still receiving the upload.
    async fn send(&self, part: Part) -> bool {
        self.parts.send(UploadRequest { part: Some(part) }).await.is_ok()
    }

    async fn nar(&mut self, path: &str) -> Result {
        if !self.reporter.is_terminal() {
            self.reporter.line(format_args!("uploading {path}"));
        }
        let mut dump = self.flake.nix.dump(path)?;
        let mut sent = 0;
        while let Some(bytes) = dump.next().await? {
            sent += bytes.len() as u64;
            // If the builder rejected the upload, its response has the reason.
            if !self.send(Part::Nar(bytes)).await {
                break;
            }
            self.reporter.status_line(&format!("uploading {path} {} MiB", sent >> 20));
        }
        Ok(())
    }

    async fn source(&mut self, path: &str, answers: &mut Streaming<UploadResponse>) -> Result {
        match self.flake.lock.as_ref().filter(|lock| lock.path.as_str() == path) {
            Some(lock) => {
                self.send(Part::Nar(lock.nar.clone())).await;
            }
            None => self.nar(path).await?,
        }
        self.send(Part::End(NarEnd {})).await;
        match answer(answers).await? {
            Event::Taken(taken) if taken.path == path => Ok(()),
            Event::Taken(_) | Event::Wanted(_) => Err(unexpected().into()),
        }
    }
}

async fn answer(answers: &mut Streaming<UploadResponse>) -> Result<Event, Status> {
    let answer = answers.message().await?.and_then(|answer| answer.event);
    answer.ok_or_else(|| blixard_api::restart::stopping("the daemon ended the upload early"))
}

fn unexpected() -> Status {
    Status::internal("the daemon sent an unexpected response to the upload")
}
