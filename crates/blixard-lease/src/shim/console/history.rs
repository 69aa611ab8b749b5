//! The most recent console output. A position counts bytes since the runner started.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};

/// How many bytes a client may lag behind, in addition to its socket's buffer.
const CAPACITY: usize = 64 << 10;
/// Maximum number of earlier bytes that a new client receives.
const BACKLOG: usize = 16 << 10;

pub(super) struct History {
    /// Identifies this run of the VM. Never 0.
    pub(super) run: u64,
    bytes: VecDeque<u8>,
    /// The position of the first of `bytes`.
    start: u64,
}

impl History {
    pub(super) fn new() -> Self {
        Self { run: RandomState::new().hash_one(0_u8) | 1, bytes: VecDeque::new(), start: 0 }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        let excess = (self.bytes.len() + bytes.len()).saturating_sub(CAPACITY).min(self.bytes.len());
        self.bytes.drain(..excess);
        self.start += excess as u64;
        self.bytes.extend(bytes);
    }

    pub(super) fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// Where a new client starts: at the start of a line, if the backlog has one.
    pub(super) fn backlog_start(&self) -> u64 {
        let Some(cut) = self.bytes.len().checked_sub(BACKLOG) else { return self.start };
        let partial_line = self.bytes.range(cut..).position(|&byte| byte == b'\n').map_or(0, |at| at + 1);
        self.start + (cut + partial_line) as u64
    }

    /// Some of the bytes from `position` on: empty only at the end, and `None` if they have been discarded.
    pub(super) fn read(&self, position: u64) -> Option<&[u8]> {
        let index = usize::try_from(position.checked_sub(self.start)?).ok()?;
        let (front, back) = self.bytes.as_slices();
        index.checked_sub(front.len()).map_or(front.get(index..), |index| back.get(index..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_the_newest_whole_lines() {
        let mut history = History::new();
        for number in 0..20_000 {
            history.push(format!("line {number:05}\n").as_bytes());
        }
        let (mut position, mut backlog) = (history.backlog_start(), Vec::new());
        while position < history.end() {
            let bytes = history.read(position).unwrap();
            backlog.extend(bytes);
            position += bytes.len() as u64;
        }
        assert_eq!(backlog.len(), BACKLOG / 11 * 11);
        assert!(backlog.starts_with(b"line ") && backlog.ends_with(b"line 19999\n"));
        assert_eq!(history.read(0), None);
    }
}
