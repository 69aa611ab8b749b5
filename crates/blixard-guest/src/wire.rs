//! The messages of one operation. Each is a frame: a kind byte, a 32-bit big-endian length, and the payload.

use std::io;
use std::net::SocketAddr;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// The vsock port on which the agent listens.
pub const VSOCK_PORT: u32 = 7439;
/// Maximum size of the payload of a [`Frame::Data`] that this library sends.
pub const CHUNK_MAX: usize = 64 << 10;
/// Maximum size of any frame's payload.
pub const PAYLOAD_MAX: usize = 256 << 10;
/// Maximum size of the text of a journal entry. Longer texts are cut.
pub const JOURNAL_TEXT_MAX: usize = 4096;
/// How long a health check's command may run, in seconds.
pub const COMMAND_TIMEOUT_S: u64 = 5;
/// A service that has run for this long before it fails is not in a crash loop.
pub const STABLE_RUN_MS: u64 = 120_000;

const HEADER: usize = 5;
const DATA: u8 = 0;
const STDERR: u8 = 1;
const CONTROL: u8 = 2;

/// One message in either direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// Standard input or output, the bytes of a TCP connection, or part of an archive.
    Data(Bytes),
    Stderr(Bytes),
    Control(Control),
}

/// A message that is encoded as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Control {
    /// The host's first message.
    Request(Request),
    /// The sender has no more data.
    Eof,
    Resize(TerminalSize),
    /// The operation has finished with this exit code.
    Exit(u8),
    /// The operation has failed for this reason.
    Error(String),
    Health(HealthReport),
    Entry(JournalEntry),
    Usage(UsageReport),
}

/// An operation that the host asks the agent to perform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Runs a command, or root's login shell if `argv` is empty.
    Exec {
        argv: Vec<String>,
        terminal: Option<Terminal>,
    },
    /// Connects to a TCP port on the guest's loopback interface.
    Dial {
        port: u16,
    },
    Download {
        path: String,
        /// Whether the receiver can unpack sparse files. Older agents ignore this.
        #[serde(default)]
        sparse: bool,
    },
    Upload {
        path: String,
        name: String,
    },
    /// Follows the journal of the current boot, after the entry with this cursor.
    Journal {
        after: Option<String>,
    },
    Health(HealthQuery),
    /// Measures the guest's resource use. Older agents respond with an error.
    Usage {},
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terminal {
    /// The value of `TERM`.
    pub term: String,
    pub size: TerminalSize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// The conditions for a guest to be healthy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HealthQuery {
    /// Whether systemd must have finished booting, with no failed unit. A guest without systemd passes.
    pub system: bool,
    /// Units that must be active.
    pub units: Vec<String>,
    /// Commands that must exit with status 0.
    pub commands: Vec<Vec<String>>,
    /// Whether `system` also excludes units that wait for an automatic restart. Older agents ignore this.
    #[serde(default)]
    pub restarts: bool,
    /// Whether to report `crashes`, `listeners` and `retry_in_ms`. Older agents ignore this.
    #[serde(default)]
    pub details: bool,
}

/// The conditions of a [`HealthQuery`] that do not hold. The default value means healthy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HealthReport {
    /// Whether the guest is still booting, and the query's conditions on systemd do not hold yet.
    pub booting: bool,
    pub units: Vec<UnitProblem>,
    pub commands: Vec<CommandProblem>,
    /// The services that have failed recently, even if they are active again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub crashes: Vec<Crash>,
    /// The listening TCP sockets, if they are known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listeners: Option<Vec<SocketAddr>>,
    /// If a timer will start each of the failed units again: the time until the last of those starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_in_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub unit: String,
    /// Consecutive failures. 0 if the service was restarted before the agent could see why.
    pub failures: u32,
    /// How long its main process ran before the last failure.
    pub ran_ms: u64,
    /// How long it has been active again. `None` while it is not.
    pub active_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitProblem {
    pub name: String,
    /// The unit's `ActiveState`, such as `failed`.
    pub state: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandProblem {
    /// The command's position in the query.
    pub index: usize,
    /// How the command ended, such as "exited with status 1".
    pub outcome: String,
}

/// The guest's own view of its resource use.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UsageReport {
    /// The memory that is not available to new programs.
    pub memory_used_bytes: u64,
    /// The load average of the last minute, times 100.
    pub load_hundredths: u32,
    /// The writable virtio disks, in the order of their names.
    pub disks: Vec<Disk>,
    /// The root file system, if it is in memory. Older agents do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root: Option<RootUsage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootUsage {
    pub space: DiskSpace,
    /// The largest directories with their bytes, largest first. Empty unless [`DiskSpace::is_filling`].
    pub largest: Vec<(String, u64)>,
    /// The paths that have files which a restart would erase, and which the guest has not declared disposable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unkept: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The label of its file system.
    pub label: Option<String>,
    /// `None` if the whole disk is not mounted.
    pub space: Option<DiskSpace>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskSpace {
    pub used_bytes: u64,
    /// The space that users other than root can fill.
    pub available_bytes: u64,
    /// Both are 0 without a limit, and from an older agent.
    #[serde(default)]
    pub available_inodes: u64,
    #[serde(default)]
    pub total_inodes: u64,
}

impl DiskSpace {
    /// Whether more than three quarters are used.
    pub const fn is_filling(self) -> bool {
        self.used_bytes / 3 > self.available_bytes
    }
}

/// One entry of the guest's journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// journald's position of this entry, from which reading can resume.
    pub cursor: String,
    pub at_ms: u64,
    /// The unit that logged the entry, or that systemd logged it about. Empty if there is none, as for the kernel.
    pub unit: String,
    pub identifier: String,
    pub text: String,
    /// The syslog level, from 0 (`emerg`) to 7 (`debug`). Older agents do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
}

impl From<Control> for Frame {
    fn from(control: Control) -> Self {
        Self::Control(control)
    }
}

impl Frame {
    pub fn encode(&self) -> io::Result<Bytes> {
        let (kind, payload) = match self {
            Self::Data(bytes) => (DATA, bytes.clone()),
            Self::Stderr(bytes) => (STDERR, bytes.clone()),
            Self::Control(control) => (CONTROL, serde_json::to_vec(control)?.into()),
        };
        let length = u32::try_from(payload.len()).ok().filter(|_| payload.len() <= PAYLOAD_MAX);
        let mut frame = BytesMut::with_capacity(HEADER + payload.len());
        frame.put_u8(kind);
        frame.put_u32(length.ok_or_else(too_large)?);
        frame.put(payload);
        Ok(frame.freeze())
    }

    /// Removes the first frame from `buffer`, or returns `None` if it is incomplete.
    pub fn decode(buffer: &mut BytesMut) -> io::Result<Option<Self>> {
        let Some(mut header) = buffer.get(..HEADER) else { return Ok(None) };
        let (kind, length) = (header.get_u8(), header.get_u32() as usize);
        if length > PAYLOAD_MAX {
            return Err(too_large());
        }
        if buffer.len() < HEADER + length {
            return Ok(None);
        }
        buffer.advance(HEADER);
        let payload = buffer.split_to(length).freeze();
        let unknown = || io::Error::other("received an unknown or invalid message");
        Ok(Some(match kind {
            DATA => Self::Data(payload),
            STDERR => Self::Stderr(payload),
            // The parser's error is dropped, because it quotes its input.
            CONTROL => Self::Control(serde_json::from_slice(&payload).map_err(|_| unknown())?),
            _ => return Err(unknown()),
        }))
    }
}

fn too_large() -> io::Error {
    io::Error::other(format!("a message is larger than {} KiB", PAYLOAD_MAX >> 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deployed agents depend on these exact bytes.
    #[test]
    fn encoding_is_stable() {
        let frame = Frame::Control(Control::Request(Request::Dial { port: 80 }));
        let bytes = b"\x02\0\0\0\x20{\"request\":{\"dial\":{\"port\":80}}}";
        assert_eq!(frame.encode().unwrap(), bytes.as_slice());
        assert_eq!(Frame::decode(&mut BytesMut::from(&bytes[..20])).unwrap(), None);
        assert_eq!(Frame::decode(&mut BytesMut::from(bytes.as_slice())).unwrap(), Some(frame));
    }

    #[test]
    fn health_query_tolerates_older_and_newer_hosts() {
        let query = r#"{"system":false,"units":[],"commands":[],"future":true}"#;
        assert_eq!(serde_json::from_str::<HealthQuery>(query).unwrap(), HealthQuery::default());
    }

    #[test]
    fn oversized_frame_is_refused_before_its_payload_arrives() {
        assert!(Frame::decode(&mut BytesMut::from(b"\0\0\x04\0\x01".as_slice())).is_err());
    }
}
