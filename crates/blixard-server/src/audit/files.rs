//! The audit files. The records that server N wrote are in `N.jsonl`, which replaces `N.old.jsonl` when it is full.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use blixard_model::NodeId;

use super::record::sequence_number;

/// The size in bytes at which a file is rotated.
pub(super) const FILE_MAX: u64 = 8 << 20;
/// Number of bytes at the end of a file that are searched for its newest record. It exceeds the longest record.
const TAIL_BYTES: u64 = 64 << 10;

/// The older and the current file of a server.
fn paths(dir: &Path, node: NodeId) -> [PathBuf; 2] {
    [dir.join(format!("{}.old.jsonl", node.0)), dir.join(format!("{}.jsonl", node.0))]
}

/// The servers that have files in `dir`.
pub(super) fn nodes(dir: &Path) -> io::Result<BTreeSet<NodeId>> {
    let mut nodes = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let stem = name.to_str().and_then(|name| name.strip_suffix(".jsonl"));
        nodes.extend(stem.and_then(|stem| stem.trim_end_matches(".old").parse().ok()).map(NodeId));
    }
    Ok(nodes)
}

fn open_existing(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Passes each line of a server's files to `visit`, oldest first.
pub(super) fn for_each_line(dir: &Path, node: NodeId, mut visit: impl FnMut(&str)) -> io::Result<()> {
    let [old, current] = paths(dir, node);
    // In this order, a concurrent rotation repeats a file instead of hiding one. Callers skip repeated records.
    let current = open_existing(&current)?;
    let old = open_existing(&old)?;
    for file in [old, current].into_iter().flatten() {
        for line in BufReader::new(file).split(b'\n') {
            if let Ok(line) = str::from_utf8(&line?) {
                visit(line);
            }
        }
    }
    Ok(())
}

/// The sequence number of a server's newest record, or 0 if it has none.
pub(super) fn newest(dir: &Path, node: NodeId) -> io::Result<u64> {
    for path in paths(dir, node).iter().rev() {
        let Some(mut file) = open_existing(path)? else { continue };
        let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(start))?;
        file.read_to_end(&mut tail)?;
        if let Some(newest) = String::from_utf8_lossy(&tail).lines().rev().find_map(sequence_number) {
            return Ok(newest);
        }
    }
    Ok(0)
}

/// The current file of one server, open for appending.
pub(super) struct Appender {
    file: File,
    size: u64,
}

impl Appender {
    pub(super) fn open(dir: &Path, node: NodeId) -> io::Result<Self> {
        let [_, path] = paths(dir, node);
        let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
        let size = file.metadata()?.len();
        let mut last = *b"\n";
        if size > 0 {
            file.read_exact_at(&mut last, size - 1)?;
        }
        // A crash or a full disk may have left part of a line, which must not damage the next record.
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        Ok(Self { file, size })
    }

    /// Appends lines. If the file has reached `file_max` bytes, it is rotated first.
    pub(super) fn append(
        &mut self,
        dir: &Path,
        node: NodeId,
        lines: &[String],
        file_max: u64,
    ) -> io::Result<()> {
        if self.size >= file_max {
            let [old, current] = paths(dir, node);
            fs::rename(current, old)?;
            *self = Self::open(dir, node)?;
        }
        let text = lines.join("\n") + "\n";
        self.size += text.len() as u64;
        self.file.write_all(text.as_bytes())
    }
}
