//! The thread that writes all audit files.
//!
//! It never syncs them, because they share a disk with the Raft log, whose latency matters more. The records survive a
//! crash of the daemon in the page cache, and a power failure in the copies of the other servers.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_api::v1::AuditBatch;
use blixard_core::time::UnixMillis;
use blixard_model::NodeId;
use tokio::sync::{broadcast, mpsc, oneshot};

use super::files::{self, Appender};
use super::record::{Record, sequence_number};
use super::{AuditEntry, AuditResult, QUEUE_MAX};

/// The pause after a write. A busy server then writes and sends batches, instead of waking this thread for each call.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Maximum number of lines in a batch. The longest lines then still fit in a gRPC message of 4 MiB.
pub(super) const BATCH_LINES: usize = 128;

pub(super) enum Message {
    Entry(Box<AuditEntry>),
    /// Records of another server.
    Copy(Box<AuditBatch>),
    /// Requests the newest sequence number of each server, once the earlier messages are written.
    Flush(oneshot::Sender<BTreeMap<NodeId, u64>>),
}

pub(super) struct Writer {
    dir: PathBuf,
    node: NodeId,
    file_max: u64,
    files: BTreeMap<NodeId, Appender>,
    newest: BTreeMap<NodeId, u64>,
    /// This server's lines that are not written yet.
    pending: Vec<String>,
    dropped: Arc<AtomicU64>,
    written: broadcast::Sender<AuditBatch>,
    /// Whether the last write failed. A full disk is then logged only once.
    is_failing: bool,
}

impl Writer {
    pub(super) fn open(
        dir: &Path,
        node: NodeId,
        file_max: u64,
        dropped: Arc<AtomicU64>,
        written: broadcast::Sender<AuditBatch>,
    ) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let newest = files::nodes(dir)?.into_iter().map(|node| Ok((node, files::newest(dir, node)?)));
        Ok(Self {
            dir: dir.to_owned(),
            node,
            file_max,
            files: BTreeMap::new(),
            newest: newest.collect::<io::Result<_>>()?,
            pending: Vec::new(),
            dropped,
            written,
            is_failing: false,
        })
    }

    pub(super) fn run(mut self, mut queue: mpsc::Receiver<Message>) {
        let mut messages = Vec::new();
        while queue.blocking_recv_many(&mut messages, QUEUE_MAX) > 0 {
            let mut has_own_entries = false;
            for message in messages.drain(..) {
                match message {
                    Message::Entry(entry) => {
                        has_own_entries = true;
                        self.report_dropped(entry.at);
                        self.add(*entry);
                    }
                    Message::Copy(batch) => self.copy(*batch),
                    Message::Flush(reply) => {
                        self.write_pending();
                        let _ = reply.send(self.newest.clone());
                    }
                }
            }
            self.write_pending();
            if has_own_entries {
                std::thread::park_timeout(BATCH_DELAY);
            }
        }
    }

    fn report_dropped(&mut self, at: UnixMillis) {
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::warn!(dropped, "the queue of the audit log was full");
            self.add(AuditEntry {
                call: [0; 16],
                at,
                who: "blixardd".to_owned(),
                action: "audit overflow".to_owned(),
                object: String::new(),
                result: AuditResult::Failed,
                detail: format!("dropped {dropped} entries because the queue was full"),
            });
        }
    }

    fn add(&mut self, entry: AuditEntry) {
        let newest = self.newest.entry(self.node).or_default();
        // The numbers follow the clock, so that they are not reused after the end of the file was lost. Other servers
        // would otherwise ignore the new records as repeats.
        *newest = newest.saturating_add(1).max(entry.at.0.saturating_mul(1000));
        self.pending.extend(serde_json::to_string(&Record::new(*newest, entry)).ok());
        if self.pending.len() >= BATCH_LINES {
            self.write_pending();
        }
    }

    fn write_pending(&mut self) {
        if !self.pending.is_empty() {
            let lines = std::mem::take(&mut self.pending);
            // The other servers get the records even if this disk is full.
            self.append(self.node, &lines);
            let _ = self.written.send(AuditBatch { node: self.node.0, lines });
        }
    }

    fn copy(&mut self, AuditBatch { node, mut lines }: AuditBatch) {
        let node = NodeId(node);
        let mut newest = self.newest.get(&node).copied().unwrap_or_default();
        lines.retain(|line| {
            let number = sequence_number(line).filter(|&number| number > newest && !line.contains('\n'));
            newest = number.unwrap_or(newest);
            number.is_some()
        });
        if node != self.node && !lines.is_empty() && self.append(node, &lines) {
            self.newest.insert(node, newest);
        }
    }

    /// Returns whether the lines were written. After a failure, the file is opened again for the next write.
    fn append(&mut self, node: NodeId, lines: &[String]) -> bool {
        let opened = self.files.remove(&node).map_or_else(|| Appender::open(&self.dir, node), Ok);
        let appended =
            opened.and_then(|mut file| file.append(&self.dir, node, lines, self.file_max).map(|()| file));
        let was_failing = std::mem::replace(&mut self.is_failing, appended.is_err());
        match appended {
            Ok(file) => drop(self.files.insert(node, file)),
            Err(_) if was_failing => {}
            Err(error) => tracing::error!(%error, dir = %self.dir.display(), "cannot write the audit log"),
        }
        !self.is_failing
    }
}
