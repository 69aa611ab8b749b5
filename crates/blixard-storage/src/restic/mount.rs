//! Reads any range of a backup's files, without downloading the rest.
//!
//! Only `restic mount` offers that. It gets its FUSE connection from the program `fusermount`, which here hands over a socket
//! of the daemon. So nothing is mounted, and nothing needs a privilege. `linux/fuse.h` defines the four requests.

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

const HELPERS: [&str; 2] = ["fusermount", "fusermount3"];
/// The argument of the helper once its two descriptors are its standard input and output.
const PASS: &str = "pass-connection";
/// Starts restic with the helpers of its working directory, and with the socket as a descriptor that they inherit.
pub(super) const START: &str = r#"exec 9<&0 </dev/null; PATH=$PWD:$PATH exec "$@""#;

const LOOKUP: u32 = 1;
const OPEN: u32 = 14;
const READ: u32 = 15;
const INIT: u32 = 26;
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
    Some(
        rustix::net::sendmsg(io::stdout(), &[IoSlice::new(&[0])], &mut control, SendFlags::empty())
            .map(drop)
            .map_err(Into::into),
    )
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
        session
            .run(&Call { files, connection: Some(Input(Arc::new(socket))), reads_backup: true, ..call })
            .await
            .map(drop)
    }
}

/// The daemon's end. Its calls block.
pub(crate) struct Connection(UnixDatagram);

impl Connection {
    /// Also returns the socket for [`Restic::mount`].
    pub(crate) fn new() -> io::Result<(Self, OwnedFd)> {
        let (own, other) =
            rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self(own.into()), other))
    }

    fn call(&self, opcode: u32, node: [u8; 8], body: &[u8]) -> io::Result<Vec<u8>> {
        let length = u32::try_from(40 + body.len()).map_err(io::Error::other)?;
        self.0.send(
            &[&length.to_ne_bytes()[..], &opcode.to_ne_bytes(), &2_u64.to_ne_bytes(), &node, &[0; 16], body]
                .concat(),
        )?;
        let mut response = vec![0; 16 + READ_MAX];
        let length = self.0.recv(&mut response)?;
        let body = response.get(16..length).filter(|_| response.get(4..8) == Some(&[0; 4]));
        body.map(<[u8]>::to_vec).ok_or_else(|| {
            io::Error::other("restic cannot read the backup; try again, or run `blixard backup check`")
        })
    }

    /// A node's ID and a file's handle are the first field of their responses.
    fn handle(&self, opcode: u32, node: [u8; 8], body: &[u8]) -> io::Result<[u8; 8]> {
        Ok(*self.call(opcode, node, body)?.first_chunk().ok_or(io::ErrorKind::InvalidData)?)
    }

    /// Agrees on version 7.31 of the protocol.
    pub(crate) fn greet(&self) -> io::Result<()> {
        self.call(INIT, [0; 8], [7_u32, 31, 0, 0].map(u32::to_ne_bytes).as_flattened()).map(drop)
    }

    pub(crate) fn open(&self, backup: &str, name: &str) -> io::Result<StoredFile<'_>> {
        let node = [backup, name].iter().try_fold(1_u64.to_ne_bytes(), |above, name| {
            self.handle(LOOKUP, above, format!("{name}\0").as_bytes())
        })?;
        Ok(StoredFile { connection: self, node, handle: self.handle(OPEN, node, &[0; 8])? })
    }
}

pub(crate) struct StoredFile<'a> {
    connection: &'a Connection,
    node: [u8; 8],
    handle: [u8; 8],
}

impl ReadAt for StoredFile<'_> {
    fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        for (chunk, offset) in bytes.chunks_mut(READ_MAX).zip((offset..).step_by(READ_MAX)) {
            let length = u32::try_from(chunk.len()).map_err(io::Error::other)?;
            let request = [&self.handle[..], &offset.to_ne_bytes(), &length.to_ne_bytes(), &[0; 20]].concat();
            io::Read::read_exact(&mut self.connection.call(READ, self.node, &request)?.as_slice(), chunk)?;
        }
        Ok(())
    }
}
