//! One closure fetch: starts a task for each peer, and handles the importer's responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_core::ports::closure::{FetchError, FetchProgress, HeldClosure};
use blixard_core::store::transfer::{PeerIndex, Transfer, check_capacity};
use blixard_model::{ClosureRef, Manifest, NodeId, PathRecord, VmId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::delta::Delta;
use super::{Fetcher, PeerAccess, peer};
use crate::import::client::{FrameWriter, Import, Pipe};
use crate::import::{Answer, ImporterOrder};
use crate::limits::{FetchLimits, Throttle};

/// State shared by the tasks of one closure fetch.
pub(super) struct FetchSession {
    pub(super) closure: ClosureRef,
    pub(super) manifest: Arc<Manifest>,
    pub(super) access: Arc<dyn PeerAccess>,
    pub(super) pipe: Pipe,
    pub(super) limits: FetchLimits,
    pub(super) throttle: Throttle,
    transfer: Mutex<Transfer>,
    /// For each peer, why the importer rejected its data, until the peer's task has handled the rejection.
    refusals: Mutex<BTreeMap<PeerIndex, String>>,
    /// Wakes the peers' tasks when the progress of the fetch (`transfer`) or `refusals` changes.
    changes: watch::Sender<u64>,
}

impl FetchSession {
    pub(super) fn transfer(&self) -> MutexGuard<'_, Transfer> {
        self.transfer.lock()
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(super) fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    pub(super) fn refusal(&self, peer: PeerIndex) -> Option<String> {
        self.refusals.lock().remove(&peer)
    }

    pub(super) fn record(&self, path: u32) -> Option<&PathRecord> {
        self.manifest.records().get(usize::try_from(path).ok()?)
    }

    fn refuse(&self, peer: PeerIndex, reason: String) {
        self.refusals.lock().insert(peer, reason);
        self.changed();
    }
}

pub(super) async fn run(
    fetcher: &Fetcher,
    vm: &VmId,
    closure: ClosureRef,
    manifest: Arc<Manifest>,
    nodes: Vec<NodeId>,
    progress: &FetchProgress,
) -> Result<HeldClosure, FetchError> {
    let failed = |error: std::io::Error| FetchError::Import { reason: blixard_model::chain(&error) };
    let begun = Import::begin(&fetcher.importer, closure.clone(), Arc::clone(&manifest)).await;
    let mut import = begun.map_err(failed)?;
    let missing = missing(&mut import, &manifest).await?;
    let transfer = Transfer::new(missing.iter().copied(), nodes.len());
    progress(transfer.progress());
    let download = fetcher.downloads.as_ref().map(|all| all.add(closure.clone(), Arc::clone(&manifest)));
    let session = Arc::new(FetchSession {
        closure,
        manifest,
        access: Arc::clone(&fetcher.peers),
        pipe: import.pipe.clone(),
        limits: fetcher.limits,
        throttle: fetcher.throttle.clone(),
        transfer: Mutex::new(transfer),
        refusals: Mutex::default(),
        changes: watch::Sender::new(0),
    });
    let delta = Delta {
        session: &session,
        store: fetcher.store.as_ref(),
        vm,
        nodes: &nodes,
        progress,
        relays: download.is_some(),
    };
    delta.run(&mut import, &missing).await?;
    receive(&session, &mut import, &nodes, progress).await?;
    register(&mut import).await?;
    Ok(HeldClosure(Box::new((import, download))))
}

/// Returns the closure's paths that the Nix store lacks, or an error if they do not fit on its disk.
async fn missing(import: &mut Import, manifest: &Manifest) -> Result<Vec<(u32, u64)>, FetchError> {
    let (store, paths) = match import.answers.recv().await {
        Some(Answer::Missing { store, paths }) => (store, paths),
        other => return Err(unexpected(other)),
    };
    let size = |path: u32| Some((path, manifest.records().get(path as usize)?.nar_size));
    let missing: Vec<_> = paths.into_iter().filter_map(size).collect();
    let bytes = missing.iter().map(|(_, size)| size).sum();
    check_capacity(missing.len() as u64, bytes, store)?;
    Ok(missing)
}

/// Runs until all paths are imported or all peers have failed.
async fn receive(
    session: &Arc<FetchSession>,
    import: &mut Import,
    nodes: &[NodeId],
    progress: &FetchProgress,
) -> Result<(), FetchError> {
    let mut peers = JoinSet::new();
    for (index, &node) in nodes.iter().enumerate() {
        peers.spawn(peer::run(Arc::clone(session), PeerIndex(index), node));
    }
    while !session.transfer().is_done() {
        tokio::select! {
            answer = import.answers.recv() => match answer {
                Some(Answer::Landed { stream_id, path }) => {
                    session.transfer().landed(PeerIndex(stream_id.into()), path);
                    progress(session.transfer().progress());
                    session.changed();
                }
                Some(Answer::Refused { stream_id, reason, .. }) => {
                    session.refuse(PeerIndex(stream_id.into()), reason);
                }
                other => return Err(unexpected(other)),
            },
            Some(_) = peers.join_next() => {
                if peers.is_empty() && session.transfer().all_peers_failed().is_none() {
                    return Err(FetchError::Import { reason: "all peer streams ended early".to_owned() });
                }
                if let Some(faults) = session.transfer().all_peers_failed() {
                    let named = |(PeerIndex(index), fault)| Some((*nodes.get(index)?, fault));
                    return Err(FetchError::Peers(faults.into_iter().filter_map(named).collect()));
                }
            }
        }
    }
    // Data still in flight is a duplicate, and pending retries are no longer needed. An aborted stream makes the
    // importer discard its partial path.
    peers.abort_all();
    Ok(())
}

async fn register(import: &mut Import) -> Result<(), FetchError> {
    let mut writer = FrameWriter::new(import.pipe.clone(), 0);
    // If the importer has exited, its last response has the cause.
    let _ = writer.put(ImporterOrder::Register).and_then(|()| writer.flush());
    drop(writer);
    loop {
        match import.answers.recv().await {
            Some(Answer::Registered) => return Ok(()),
            // Ignore the importer's result for a store path that a second peer was still sending.
            Some(Answer::Landed { .. } | Answer::Refused { .. }) => {}
            other => return Err(unexpected(other)),
        }
    }
}

pub(super) fn unexpected(answer: Option<Answer>) -> FetchError {
    let reason = match answer {
        Some(Answer::Failed { reason }) => reason,
        Some(answer) => format!("unexpected response from the importer: {answer}"),
        None => "the importer exited".to_owned(),
    };
    FetchError::Import { reason }
}
