//! One client of `console.sock`.
//!
//! The relay first sends three big-endian 64-bit numbers: the run's ID, the position of the first byte that follows,
//! and the length of the backlog. The rest is raw bytes in both directions. A run ID of 0 means that there are too many
//! clients. A relay outlives upgrades of the daemon, so this format must not change.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use rustix::event::{PollFd, PollFlags};

use super::CHUNK;
use super::history::History;

pub(super) struct Client {
    socket: UnixStream,
    /// The position of the next byte to send.
    position: u64,
    input_ended: bool,
}

impl Client {
    pub(super) fn greet(mut socket: UnixStream, history: &History) -> io::Result<Self> {
        let position = history.backlog_start();
        socket.set_nonblocking(true)?;
        socket
            .write_all(&[history.run, position, history.end() - position].map(u64::to_be_bytes).concat())?;
        Ok(Self { socket, position, input_ended: false })
    }

    pub(super) fn poll_fd(&self, history: &History, accepts_input: bool) -> PollFd<'_> {
        let mut events = PollFlags::empty();
        events.set(PollFlags::IN, accepts_input && !self.input_ended);
        events.set(PollFlags::OUT, self.position < history.end());
        PollFd::new(&self.socket, events)
    }

    /// Appends at most one chunk to `input`. Returns whether the client is still connected.
    pub(super) fn receive(&mut self, events: PollFlags, input: &mut Vec<u8>) -> bool {
        if !events.contains(PollFlags::IN) {
            return !events.intersects(PollFlags::HUP | PollFlags::ERR);
        }
        let mut buffer = [0; CHUNK];
        match self.socket.read(&mut buffer) {
            Ok(length) => {
                self.input_ended = length == 0;
                input.extend(buffer.split_at(length).0);
                true
            }
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        }
    }

    /// Sends as much as the socket accepts. Returns false if the client is gone or has fallen too far behind.
    pub(super) fn send(&mut self, history: &History) -> bool {
        while let Some(bytes) = history.read(self.position) {
            if bytes.is_empty() {
                return true;
            }
            match self.socket.write(bytes) {
                Ok(written) => self.position += written as u64,
                Err(error) => return error.kind() == ErrorKind::WouldBlock,
            }
        }
        false
    }
}

/// Tells a client that there are too many. The buffer of a new socket has room, so this does not block.
pub(super) fn refuse(mut socket: UnixStream) {
    let _ = socket.write_all(&[0; 24]);
}
