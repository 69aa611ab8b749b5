//! Temporary GC roots, held for the lifetime of a `nix-daemon --stdio` child process.
//!
//! Implements the required subset of the worker protocol (`src/libstore/worker-protocol.hh`, `daemon.cc`). Versions
//! 1.32 to 1.35 are supported: Nix 2.4 has 1.32, and Lix 2.94 refuses clients below 1.35.

use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use blixard_model::StorePath;

use super::registry::nix;
use crate::nar::put_string;

const HELLO: u64 = 0x6e69_7863;
const HELLO_BACK: u64 = 0x6478_696f;
const OLDEST_VERSION: u64 = 0x120;
const NEWEST_VERSION: u64 = 0x123;
/// From this protocol version on, nix-daemon sends the name of its release during the handshake.
const SENDS_RELEASE: u64 = 0x121;
/// From this protocol version on, nix-daemon also sends whether it trusts the client.
const SENDS_TRUST: u64 = 0x123;
const ADD_TEMP_ROOT: u64 = 11;
/// The marker that ends the log messages at the start of each reply from nix-daemon.
const LAST: u64 = 0x616c_7473;
const NEXT: u64 = 0x6f6c_6d67;
/// Number of requests sent to nix-daemon before their replies are read. Small enough not to fill a pipe.
const BATCH: usize = 256;
/// Maximum length of a string from nix-daemon, in bytes.
const TEXT_MAX: u64 = 1 << 20;

/// A child process that holds temporary Nix GC roots and exits on drop.
#[derive(Debug)]
pub(super) struct TempRoots {
    child: Child,
    /// The pipes to the nix-daemon child process. They are closed before waiting for the child, which makes it exit.
    connection: Option<Connection<BufReader<ChildStdout>, ChildStdin>>,
}

impl TempRoots {
    pub(super) fn open(nix_daemon: &Path) -> io::Result<Self> {
        let mut child =
            nix(nix_daemon).arg("--stdio").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (to, from) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let mut roots = Self { child, connection: None };
        roots.connection.insert(Connection { from: BufReader::new(from), to }).handshake()?;
        Ok(roots)
    }

    /// Protects the paths from garbage collection, whether or not they exist yet.
    pub(super) fn add(&mut self, paths: &[&StorePath]) -> io::Result<()> {
        self.connection.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.add_temp_roots(paths)
    }
}

/// The client's side of nix-daemon's worker protocol.
#[derive(Debug)]
struct Connection<R, W> {
    from: R,
    to: W,
}

impl<R: Read, W: Write> Connection<R, W> {
    fn handshake(&mut self) -> io::Result<()> {
        self.send(&[HELLO])?;
        if self.number()? != HELLO_BACK {
            return Err(unexpected("unexpected handshake from nix-daemon"));
        }
        let theirs = self.number()?;
        let (major, minor) = (theirs >> 8, theirs & 0xff);
        if major != 1 || theirs < OLDEST_VERSION {
            let reason =
                format!("its protocol version is {major}.{minor}; 1.32 (Nix 2.4) or a later 1.x is required");
            return Err(unexpected(&reason));
        }
        let version = theirs.min(NEWEST_VERSION);
        // The two zeros are obsolete fields of Nix's handshake: CPU affinity and reserved disk space.
        self.send(&[version, 0, 0])?;
        if version >= SENDS_RELEASE {
            self.text()?;
        }
        if version >= SENDS_TRUST {
            self.number()?;
        }
        self.messages()
    }

    fn add_temp_roots(&mut self, paths: &[&StorePath]) -> io::Result<()> {
        for batch in paths.chunks(BATCH) {
            let mut requests = Vec::new();
            for path in batch {
                requests.extend(ADD_TEMP_ROOT.to_le_bytes());
                put_string(&mut requests, path.as_str().as_bytes());
            }
            self.write(&requests)?;
            for _ in batch {
                self.messages()?;
                if self.number()? != 1 {
                    return Err(unexpected("nix-daemon did not add a temporary root"));
                }
            }
        }
        Ok(())
    }

    fn messages(&mut self) -> io::Result<()> {
        loop {
            match self.number()? {
                LAST => return Ok(()),
                NEXT => drop(self.text()?),
                _ => return Err(unexpected("nix-daemon reported an error")),
            }
        }
    }

    fn send(&mut self, numbers: &[u64]) -> io::Result<()> {
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        self.write(&bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.to.write_all(bytes)?;
        self.to.flush()
    }

    fn number(&mut self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.from.read_exact(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn text(&mut self) -> io::Result<Vec<u8>> {
        let length = self.number()?;
        if length > TEXT_MAX {
            return Err(unexpected("nix-daemon sent an oversized string"));
        }
        let mut text = vec![0; usize::try_from(length).unwrap_or_default().next_multiple_of(8)];
        self.from.read_exact(&mut text)?;
        Ok(text)
    }
}

impl Drop for TempRoots {
    fn drop(&mut self) {
        self.connection = None;
        let _ = self.child.wait();
    }
}

fn unexpected(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(numbers: &[u64]) -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    /// A release name as the daemon sends it.
    fn release(name: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_string(&mut bytes, name.as_bytes());
        bytes
    }

    /// Adds one root at a daemon of this version that sends `details` in its handshake. Returns the
    /// version that the client announced.
    fn announced_version(daemon: u64, details: &[u8]) -> io::Result<u64> {
        let replies = [&numbers(&[HELLO_BACK, daemon]), details, &numbers(&[LAST, LAST, 1])].concat();
        let mut connection = Connection { from: replies.as_slice(), to: Vec::new() };
        connection.handshake()?;
        let path = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-a".parse().unwrap();
        connection.add_temp_roots(&[&path])?;
        assert!(connection.from.is_empty(), "replies were left unread");
        Ok(u64::from_le_bytes(connection.to[8..16].try_into().unwrap()))
    }

    /// Source of the replies: `processConnection` in `lix/libstore/daemon.cc`.
    #[test]
    fn lix_gets_its_only_accepted_version() {
        let details = [release("2.95.3"), numbers(&[1])].concat();
        assert_eq!(announced_version(0x123, &details).unwrap(), 0x123);
    }

    #[test]
    fn newer_daemon_gets_the_newest_supported_version() {
        let details = [release("2.34.8"), numbers(&[1])].concat();
        assert_eq!(announced_version(0x126, &details).unwrap(), 0x123);
    }

    #[test]
    fn older_daemon_gets_its_own_version() {
        assert_eq!(announced_version(0x120, &[]).unwrap(), 0x120);
        assert_eq!(announced_version(0x122, &release("2.13.6")).unwrap(), 0x122);
    }

    #[test]
    fn unsupported_version_is_named() {
        let error = announced_version(0x115, &[]).unwrap_err().to_string();
        assert_eq!(error, "its protocol version is 1.21; 1.32 (Nix 2.4) or a later 1.x is required");
    }
}
