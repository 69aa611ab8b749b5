//! Serves a file that this node is still fetching, and tracks the hosts that offer to do the same.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::store::delta::BLOCK_BYTES;
use blixard_core::store::relay::{FileKey, RelayChains};
use blixard_model::NodeId;
use parking_lot::Mutex;

use crate::block_file::BlockFile;
use crate::import::{BLOCKS_STREAM, unfinished_suffix};
use crate::limits::STALLED_AFTER;

/// Another process writes the file.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A caller's place in a chain, until its stream ends.
pub(super) struct Membership {
    chains: Arc<Mutex<RelayChains>>,
    ticket: Option<u64>,
}

impl Membership {
    pub(super) fn new(chains: &Arc<Mutex<RelayChains>>) -> Self {
        Self { chains: Arc::clone(chains), ticket: None }
    }

    /// Returns the host that the caller should fetch from.
    pub(super) fn join(&mut self, file: FileKey, caller: NodeId) -> Option<NodeId> {
        let (ticket, relay) = self.chains.lock().join(file, caller);
        self.ticket = Some(ticket);
        relay
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.chains.lock().leave(ticket);
        }
    }
}

/// Waits until the importer has written these blocks. They are not verified yet.
pub(super) async fn open_with_blocks(path: &Path, numbers: &[u32]) -> io::Result<Option<BlockFile>> {
    let needed = numbers.iter().max().map_or(0, |&last| (u64::from(last) + 1) * BLOCK_BYTES as u64);
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(unfinished_suffix(BLOCKS_STREAM));
    let opening = async {
        loop {
            match (BlockFile::open(Path::new(&unfinished)), BlockFile::open(path)) {
                (_, Ok(finished)) => return finished,
                (Ok(Some(file)), _) if file.size >= needed => return Some(file),
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    Ok(tokio::time::timeout(STALLED_AFTER, opening).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn partial_block_is_served_only_from_the_finished_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, unfinished) = (dir.path().join("image"), dir.path().join("image.tmp-255"));
        std::fs::write(&unfinished, [1; 5000]).unwrap();
        assert!(open_with_blocks(&path, &[0]).await.unwrap().is_some());
        assert_eq!(open_with_blocks(&path, &[1, 0]).await.err().unwrap().kind(), io::ErrorKind::TimedOut);
        let (opened, ()) = tokio::join!(biased; open_with_blocks(&path, &[1]), async { std::fs::rename(&unfinished, &path).unwrap() });
        assert_eq!(opened.unwrap().unwrap().size, 5000);
    }

    #[test]
    fn closed_stream_leaves_the_chain() {
        let (chains, file) = (Arc::default(), (blixard_model::Sha256Hash([0; 32]), 0));
        let mut first = Membership::new(&chains);
        first.join(file, NodeId(1));
        assert_eq!(
            [2, 3].map(|node| Membership::new(&chains).join(file, NodeId(node))),
            [Some(NodeId(1)); 2]
        );
    }
}
