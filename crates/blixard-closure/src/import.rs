//! Imports paths into the Nix store, through a small privileged process and a pipe.
//!
//! ```text
//!  peers ──▶ daemon: gRPC, NAR parser ── frames ──▶ importer: names, hashes, /nix/store, nix-store
//!                      ▲                               │
//!                      └───── replies, one per line ───┘
//! ```
//! The importer runs as root, without a network, in its own mount namespace. It does not trust the daemon's parsing. It
//! is given each path's metadata (name, hash and references) and the closure digest from the cluster state, which is a
//! hash of all that metadata. It checks the metadata against the digest, and every file tree against its metadata. It
//! parses only the format of [`frame`]. A frame's stream ID identifies the peer stream that the frame belongs to.

pub(crate) mod client;
pub(crate) mod frame;
pub(crate) mod record;
pub(crate) mod root;

use std::fmt;

use blixard_core::store::disk_reserve::Space;

use crate::nar::parse::Piece;

/// The stream of the files that are fetched in blocks. The peers' streams are numbered from 0.
pub(crate) const BLOCKS_STREAM: u8 = u8::MAX;

/// Follows a store path's name until the importer has verified it.
pub(crate) fn unfinished_suffix(stream_id: u8) -> String {
    format!(".tmp-{stream_id}")
}

/// A range of bytes of a store path that is a regular file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent<'a> {
    pub(crate) basename: &'a [u8],
    pub(crate) offset: u64,
    pub(crate) length: u64,
}

/// A response of the importer, sent as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The paths that the store lacks, and the store's disk space.
    Missing { store: Space, paths: Vec<u32> },
    /// A store path was unpacked, and has the expected hash and size.
    Landed { stream_id: u8, path: u32 },
    /// The received data is not the expected content of the store path.
    Refused { stream_id: u8, path: u32, reason: String },
    /// All paths are registered in the Nix database.
    Registered,
    /// The import has ended without registering a path.
    Failed { reason: String },
}

impl fmt::Display for Answer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing { store: Space { whole, free }, paths } => {
                write!(out, "missing {whole} {free}")?;
                paths.iter().try_for_each(|path| write!(out, " {path}"))
            }
            Self::Landed { stream_id, path } => write!(out, "landed {stream_id} {path}"),
            Self::Refused { stream_id, path, reason } => {
                write!(out, "refused {stream_id} {path} {}", line(reason))
            }
            Self::Registered => out.write_str("registered"),
            Self::Failed { reason } => write!(out, "failed {}", line(reason)),
        }
    }
}

/// Replaces control characters, so that the text fits on one line.
fn line(text: &str) -> String {
    text.chars().map(|char| if char.is_control() { ' ' } else { char }).collect()
}

impl Answer {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "missing" => {
                let mut numbers = rest.split(' ');
                let whole = numbers.next()?.parse().ok()?;
                let free = numbers.next()?.parse().ok()?;
                let paths = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
                Some(Self::Missing { store: Space { whole, free }, paths })
            }
            "landed" => {
                let (stream_id, path) = rest.split_once(' ')?;
                Some(Self::Landed { stream_id: stream_id.parse().ok()?, path: path.parse().ok()? })
            }
            "refused" => {
                let mut parts = rest.splitn(3, ' ');
                let (stream_id, path) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
                Some(Self::Refused { stream_id, path, reason: parts.next()?.to_owned() })
            }
            "registered" if rest.is_empty() => Some(Self::Registered),
            "failed" => Some(Self::Failed { reason: rest.to_owned() }),
            _ => None,
        }
    }
}

/// A command from the daemon to the importer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImporterOrder<'a> {
    /// The closure's root path and digest, as text.
    Closure(&'a [u8]),
    /// One path record of the closure, as text.
    Record(&'a [u8]),
    /// All of the closure's path records were sent. Requests the list of paths that the Nix store lacks.
    Check,
    /// Starts importing the store path that has this index in the closure's manifest.
    Begin(u32),
    /// A piece of the current path's NAR.
    Piece(Piece<'a>),
    /// Takes the next bytes of the current file from another store path.
    Copy(Extent<'a>),
    /// Completes the store path that is being imported.
    End,
    /// Discards the store path that is being imported.
    Abort,
    /// Registers the closure's store paths in the Nix database. All of them must have been imported.
    Register,
}

#[cfg(test)]
mod tests;
