//! The confined program that lists or archives a path, and the daemon's side of its socket.
//!
//! Each of its messages has a kind, an offset and a length. It either asks for that range of the image, or that much output
//! follows.

use std::io::{self, Read as _, Write};
use std::os::unix::net::UnixStream;

use blixard_core::ports::files::{FilesPart, FilesSink};

use super::{Ext4, damaged, to_usize};
use crate::copies::backup::qcow2::ReadAt;
use crate::tree::{MESSAGE_MAX, Tree as _};

const READ: u64 = 0;
const ENTRY: u64 = 1;
const ARCHIVE: u64 = 2;

#[derive(Clone, Copy)]
struct Daemon<'a>(&'a UnixStream);

impl Daemon<'_> {
    fn send(mut self, kind: u64, offset: u64, length: usize) -> io::Result<()> {
        self.0.write_all([kind, offset, length as u64].map(u64::to_le_bytes).as_flattened())
    }

    fn output(mut self, kind: u64, bytes: &[u8]) -> io::Result<()> {
        self.send(kind, 0, bytes.len()).and_then(|()| self.0.write_all(bytes))
    }
}

impl ReadAt for Daemon<'_> {
    fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.send(READ, offset, bytes.len()).and_then(|()| { self.0 }.read_exact(bytes))
    }
}

/// Answers the program until it exits.
pub(crate) fn serve(mut socket: UnixStream, image: &dyn ReadAt, mut sink: FilesSink) -> io::Result<()> {
    let mut head = [[0; 8]; 3];
    while socket.read_exact(head.as_flattened_mut()).is_ok() {
        let [kind, offset, length] = head.map(u64::from_le_bytes);
        let mut bytes =
            vec![0; Some(to_usize(length)).filter(|length| *length <= MESSAGE_MAX).ok_or_else(damaged)?];
        if kind == READ {
            image.fill(&mut bytes, offset).and_then(|()| socket.write_all(&bytes))?;
            continue;
        }
        socket.read_exact(&mut bytes)?;
        let part = match kind {
            ENTRY => FilesPart::Entry(serde_json::from_slice(&bytes)?),
            _ => FilesPart::Archive(bytes),
        };
        if !sink(part) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
    }
    Ok(())
}

/// The program itself.
pub fn read_files(socket: &UnixStream, path: &str, extracts: bool) -> io::Result<()> {
    Ext4::open(Daemon(socket))?.send(super::ROOT, path, extracts, &mut |part| match part {
        FilesPart::Entry(entry) => Daemon(socket).output(ENTRY, &serde_json::to_vec(&entry)?),
        FilesPart::Archive(bytes) => Daemon(socket).output(ARCHIVE, &bytes),
    })
}
