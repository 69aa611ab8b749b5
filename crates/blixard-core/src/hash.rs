//! SHA-256 for bulk data. On a processor without SHA instructions, ring's assembly is about twice as fast as the `sha2`
//! crate behind [`Sha256Hash::of`].

use std::io;

use blixard_model::Sha256Hash;
use ring::digest::{Context, SHA256};

#[derive(Clone)]
pub struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    #[must_use]
    pub fn chain(mut self, bytes: &[u8]) -> Self {
        self.update(bytes);
        self
    }

    pub fn finish(self) -> Sha256Hash {
        Sha256Hash(self.0.finish().as_ref().first_chunk().copied().unwrap_or_default())
    }
}

impl io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn sha256(bytes: &[u8]) -> Sha256Hash {
    Hasher::default().chain(bytes).finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_the_released_implementation() {
        for length in [0, 55, 64, 4096] {
            let bytes = vec![7; length];
            assert_eq!(sha256(&bytes), Sha256Hash::of(&bytes));
        }
    }
}
