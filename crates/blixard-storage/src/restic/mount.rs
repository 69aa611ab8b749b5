//! Reads any range of a backup's files, without downloading the rest.
//!
//! Only `restic mount` offers that. It gets its FUSE connection from the program `fusermount`, which here hands over a socket
//! of the daemon. So nothing is mounted, and nothing needs a privilege. `linux/fuse.h` defines the requests.

use std::collections::BTreeMap;
use std::io::Read;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::copies::{CopyError, RepositoryAccess};
use blixard_core::ports::sandbox::{Input, Mount, MountMode};
use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};

use super::Restic;
use super::session::{Call, FILES, ResticSession};
use crate::copies::backup::qcow2::ReadAt;
use crate::disk::{failed, make_dir, set_mode};
use crate::ext4::{number, to_usize};
use crate::tree::{Status, Tree};

const HELPERS: [&str; 2] = ["fusermount", "fusermount3"];
/// The argument of the helper once its two descriptors are its standard input and output.
const PASS: &str = "pass-connection";
/// Starts restic with the helpers of its working directory, and with the socket as a descriptor that they inherit.
pub(super) const START: &str = r#"exec 9<&0 </dev/null; PATH=$PWD:$PATH exec "$@""#;

const LOOKUP: u32 = 1;
const GETATTR: u32 = 3;
const READLINK: u32 = 5;
const OPEN: u32 = 14;
const READ: u32 = 15;
const INIT: u32 = 26;
const OPENDIR: u32 = 27;
const READDIR: u32 = 28;
/// A response must fit into the socket's buffer.
const READ_MAX: usize = 64 << 10;

/// Does the helper's work, if this process was started under its name.
#[expect(clippy::disallowed_methods, reason = "the shell only renumbers the descriptors of this process")]
pub fn run_mount_helper() -> Option<io::Result<()>> {
    let mut arguments = std::env::args_os();
    let name =
        arguments.next().filter(|name| HELPERS.iter().any(|helper| Path::new(name).ends_with(helper)))?;
    if arguments.next().is_none_or(|first| first != PASS) {
        let script = format!(r#"exec "$0" {PASS} <&9 >&"$_FUSE_COMMFD""#);
        return Some(Err(std::process::Command::new("/bin/sh").args(["-c", &script]).arg(name).exec()));
    }
    let (socket, mut space) = (io::stdin(), [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let files = [socket.as_fd()];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    let sent = rustix::net::sendmsg(io::stdout(), &[IoSlice::new(&[0])], &mut control, SendFlags::empty());
    Some(sent.map(drop).map_err(Into::into))
}

impl Restic {
    /// This daemon's own program.
    pub(crate) fn daemon(&self) -> &str {
        self.wrapper.first().map_or("", String::as_str)
    }

    /// Serves a [`Connection`] until that is dropped. It takes no lock, so that a slow reader delays no retention.
    pub(crate) async fn mount(
        &self,
        repository: &RepositoryAccess,
        socket: OwnedFd,
    ) -> Result<(), CopyError> {
        let session = ResticSession::open(self, repository)?;
        let dir = session.secrets.join("files");
        make_dir(&self.secrets_dir, &dir.join("unused"))
            .and_then(|()| set_mode(&dir.join("unused"), 0o777))?;
        for helper in HELPERS {
            std::os::unix::fs::symlink(self.daemon(), dir.join(helper)).map_err(failed("write to", &dir))?;
        }
        let files = Some(Mount { from: dir, to: FILES.into(), mode: MountMode::Write });
        let call = Call::of(&["mount", "--quiet", "--no-lock", "--path-template=%I", "unused"]);
        let connection = Some(Input(Arc::new(socket)));
        session.run(&Call { files, connection, reads_backup: true, ..call }).await.map(drop)
    }
}

/// The daemon's end. Its calls block.
pub(crate) struct Connection(UnixDatagram);

impl Connection {
    /// Also returns the socket for [`Restic::mount`].
    pub(crate) fn new() -> io::Result<(Self, OwnedFd)> {
        let (local_end, other) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self(local_end.into()), other))
    }

    fn call(&self, opcode: u32, node: [u8; 8], body: &[u8]) -> io::Result<Vec<u8>> {
        let length = u32::try_from(40 + body.len()).map_err(io::Error::other)?;
        let header = [&length.to_ne_bytes()[..], &opcode.to_ne_bytes(), &2_u64.to_ne_bytes(), &node].concat();
        self.0.send(&[&header[..], &[0; 16], body].concat())?;
        let mut response = vec![0; 16 + READ_MAX];
        let length = self.0.recv(&mut response)?;
        match (response.get(4..8), response.get(16..length)) {
            (Some([0, 0, 0, 0]), Some(body)) => Ok(body.to_vec()),
            _ => Err(io::Error::other(
                "restic cannot read the backup; try again, or run `blixard backup check`",
            )),
        }
    }

    /// A node's ID and a file's handle are the first field of their responses.
    fn handle(&self, opcode: u32, node: [u8; 8], body: &[u8]) -> io::Result<[u8; 8]> {
        Ok(*self.call(opcode, node, body)?.first_chunk().ok_or(io::ErrorKind::InvalidData)?)
    }

    /// Agrees on version 7.31 of the protocol.
    pub(crate) fn greet(&self) -> io::Result<()> {
        self.call(INIT, [0; 8], [7_u32, 31, 0, 0].map(u32::to_ne_bytes).as_flattened()).map(drop)
    }

    fn child(&self, above: [u8; 8], name: &[u8]) -> io::Result<[u8; 8]> {
        self.handle(LOOKUP, above, &[name, b"\0"].concat())
    }

    /// A file or a directory at the top of a backup.
    pub(crate) fn node(&self, backup: &str, name: &str) -> io::Result<[u8; 8]> {
        [backup, name].iter().try_fold(1_u64.to_ne_bytes(), |above, name| self.child(above, name.as_bytes()))
    }

    pub(crate) fn open(&self, backup: &str, name: &str) -> io::Result<StoredFile<'_>> {
        self.open_node(OPEN, self.node(backup, name)?)
    }

    fn open_node(&self, opcode: u32, node: [u8; 8]) -> io::Result<StoredFile<'_>> {
        Ok(StoredFile { connection: self, node, handle: self.handle(opcode, node, &[0; 8])?, offset: 0 })
    }
}

impl Tree for Connection {
    type Node = [u8; 8];

    fn status(&self, node: &[u8; 8]) -> io::Result<Status> {
        let found = self.call(GETATTR, *node, &[0; 16])?;
        let field = |at, length| number(&found, at, length);
        Ok(Status {
            mode: field(76, 4),
            owner: [field(84, 4), field(88, 4)],
            size: field(24, 8),
            modified_s: field(48, 8).cast_signed(),
        })
    }

    fn children(&self, node: &[u8; 8]) -> io::Result<BTreeMap<Vec<u8>, [u8; 8]>> {
        let (directory, mut children, mut offset) = (self.open_node(OPENDIR, *node)?, BTreeMap::new(), 0);
        loop {
            let (entries, mut at) = (directory.request(READDIR, offset, READ_MAX)?, 0);
            // An entry has its inode, the next offset, the length of its name, its type and its name. The last may be cut off.
            while let Some(name) =
                entries.get(at + 24..at + 24 + to_usize(number(entries.get(at..).unwrap_or_default(), 16, 4)))
            {
                offset = number(&entries, at + 8, 8);
                at += 24 + name.len().next_multiple_of(8);
                if !matches!(name, b"." | b"..") {
                    children.insert(name.to_vec(), self.child(*node, name)?);
                }
            }
            if at == 0 {
                return Ok(children);
            }
        }
    }

    fn target(&self, node: &[u8; 8]) -> io::Result<Vec<u8>> {
        self.call(READLINK, *node, &[])
    }

    fn reader(&self, node: &[u8; 8]) -> io::Result<impl Read> {
        Ok(self.open_node(OPEN, *node)?.take(self.status(node)?.size))
    }
}

pub(crate) struct StoredFile<'a> {
    connection: &'a Connection,
    node: [u8; 8],
    handle: [u8; 8],
    offset: u64,
}

impl StoredFile<'_> {
    fn request(&self, opcode: u32, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let length = u32::try_from(length).map_err(io::Error::other)?;
        let body = [&self.handle[..], &offset.to_ne_bytes(), &length.to_ne_bytes(), &[0; 20]].concat();
        self.connection.call(opcode, self.node, &body)
    }
}

impl ReadAt for StoredFile<'_> {
    fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut chunks = bytes.chunks_mut(READ_MAX).zip((offset..).step_by(READ_MAX));
        chunks.try_for_each(|(chunk, offset)| {
            self.request(READ, offset, chunk.len())?.as_slice().read_exact(chunk)
        })
    }
}

/// Fails beyond the end.
impl Read for StoredFile<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.fill(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }
}
