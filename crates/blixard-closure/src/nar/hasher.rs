//! Computes a NAR hash from the pieces of a tree.
//!
//! The token order follows `dump` in Nix's `src/libutil/archive.cc`. The caller checks that names are valid and sorted.

use blixard_core::hash::Hasher;
use blixard_model::Sha256Hash;

const MAGIC: &[u8] = b"nix-archive-1";
const ZEROS: [u8; 8] = [0; 8];

/// Hashes the tokens of one NAR and counts their bytes. The root's name is empty.
pub(crate) struct NarHasher {
    hash: Hasher,
    size: u64,
    /// For each open file or directory of the NAR, whether it has a name.
    named: Vec<bool>,
}

impl NarHasher {
    pub(crate) fn new() -> Self {
        let mut hasher = Self { hash: Hasher::default(), size: 0, named: Vec::new() };
        hasher.token(MAGIC);
        hasher
    }

    pub(crate) fn start_directory(&mut self, name: &[u8]) {
        self.open(name);
        self.token(b"directory");
    }

    pub(crate) fn start_file(&mut self, name: &[u8], executable: bool, size: u64) {
        self.open(name);
        self.token(b"regular");
        if executable {
            self.token(b"executable");
            self.token(b"");
        }
        self.token(b"contents");
        self.data(&size.to_le_bytes());
    }

    /// Adds the end of a file of this size to the NAR hash.
    pub(crate) fn end_file(&mut self, size: u64) {
        self.pad(size);
        self.end();
    }

    pub(crate) fn symlink(&mut self, name: &[u8], target: &[u8]) {
        self.open(name);
        self.token(b"symlink");
        self.token(b"target");
        self.token(target);
        self.end();
    }

    /// Adds the end of a directory to the NAR hash.
    pub(crate) fn end(&mut self) {
        self.token(b")");
        if self.named.pop() == Some(true) {
            self.token(b")");
        }
    }

    /// Returns the number of bytes hashed so far.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn finish(self) -> Sha256Hash {
        self.hash.finish()
    }

    fn open(&mut self, name: &[u8]) {
        if !name.is_empty() {
            for token in [&b"entry"[..], b"(", b"name", name, b"node"] {
                self.token(token);
            }
        }
        self.named.push(!name.is_empty());
        self.token(b"(");
        self.token(b"type");
    }

    fn token(&mut self, bytes: &[u8]) {
        self.data(&(bytes.len() as u64).to_le_bytes());
        self.data(bytes);
        self.pad(bytes.len() as u64);
    }

    fn pad(&mut self, size: u64) {
        let padding = usize::try_from((8 - size % 8) % 8).unwrap_or_default();
        self.data(ZEROS.get(..padding).unwrap_or_default());
    }

    /// Adds bytes without any framing, such as the contents of the current file.
    pub(crate) fn data(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.size = self.size.saturating_add(bytes.len() as u64);
    }
}
