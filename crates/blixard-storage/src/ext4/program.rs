//! The confined program that lists or archives a path, and the daemon's side of its socket.
//!
//! Each of its messages has a kind, an offset and a length. It either asks for that range of the image, or that much output
//! follows.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, BufReader, BufWriter, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use blixard_core::ports::files::{FileEntry, FilesPart, FilesSink};
use tar::{EntryType, Header};

use super::{DIRECTORY, Ext4, FILE, Inode, LINK, ReadAt, damaged, small};

const READ: u64 = 0;
const ENTRY: u64 = 1;
const ARCHIVE: u64 = 2;
const MESSAGE_MAX: usize = 256 << 10;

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

impl Write for Daemon<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = bytes.get(..MESSAGE_MAX).unwrap_or(bytes);
        self.output(ARCHIVE, bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Answers the program until it exits.
pub(crate) fn serve(mut socket: UnixStream, image: &dyn ReadAt, mut sink: FilesSink) -> io::Result<()> {
    let mut head = [[0; 8]; 3];
    while socket.read_exact(head.as_flattened_mut()).is_ok() {
        let [kind, offset, length] = head.map(u64::from_le_bytes);
        let mut bytes =
            vec![0; Some(small(length)).filter(|length| *length <= MESSAGE_MAX).ok_or_else(damaged)?];
        if kind == READ {
            image.fill(&mut bytes, offset).and_then(|()| socket.write_all(&bytes))?;
            continue;
        }
        socket.read_exact(&mut bytes)?;
        if !sink(if kind == ENTRY {
            FilesPart::Entry(serde_json::from_slice(&bytes)?)
        } else {
            FilesPart::Archive(bytes)
        }) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
    }
    Ok(())
}

/// The program itself.
pub fn read_files(socket: &UnixStream, path: &str, extracts: bool) -> io::Result<()> {
    let system = Ext4::open(Daemon(socket))?;
    let id = system.find(path)?;
    if extracts {
        return archive(&system, id);
    }
    let inode = system.inode(id)?;
    if inode.kind() != DIRECTORY {
        return list(&system, path.rsplit('/').next().unwrap_or_default().as_bytes(), &inode);
    }
    system.entries(&inode)?.iter().try_for_each(|(name, id)| list(&system, name, &system.inode(*id)?))
}

fn list(system: &Ext4<Daemon<'_>>, name: &[u8], inode: &Inode) -> io::Result<()> {
    let link = if inode.kind() == LINK { system.link(inode)? } else { Vec::new() };
    let [name, link] = [name, &link].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let [uid, gid] = inode.owner();
    let [mode, uid, gid] = [inode.mode(), uid, gid].map(|number| u32::try_from(number).unwrap_or_default());
    let entry = FileEntry {
        name,
        mode,
        uid,
        gid,
        size_bytes: inode.size(),
        modified_at_ms: inode.modified_s() * 1000,
        link,
    };
    system.disk.output(ENTRY, &serde_json::to_vec(&entry)?)
}

/// Writes the archive that `vm cp` uses too.
fn archive(system: &Ext4<Daemon<'_>>, root: u64) -> io::Result<()> {
    let mut tar = tar::Builder::new(BufWriter::with_capacity(MESSAGE_MAX, system.disk));
    let (mut pending, mut directories) = (vec![(PathBuf::from("item"), root)], BTreeSet::new());
    while let Some((path, id)) = pending.pop() {
        let (inode, mut header) = (system.inode(id)?, Header::new_gnu());
        let [uid, gid] = inode.owner();
        header.set_uid(uid);
        header.set_gid(gid);
        header.set_mode((inode.mode() & 0o7777) as u32);
        header.set_mtime(inode.modified_s());
        header.set_size(if inode.kind() == FILE { inode.size() } else { 0 });
        header.set_entry_type(match inode.kind() {
            FILE => EntryType::Regular,
            DIRECTORY => EntryType::Directory,
            LINK => EntryType::Symlink,
            _ => EntryType::Fifo,
        });
        match inode.kind() {
            FILE => tar.append_data(
                &mut header,
                &path,
                BufReader::with_capacity(MESSAGE_MAX, system.contents(&inode)?),
            )?,
            LINK => tar.append_link(&mut header, &path, OsStr::from_bytes(&system.link(&inode)?))?,
            _ => tar.append_data(&mut header, &path, io::empty())?,
        }
        if inode.kind() == DIRECTORY {
            directories.insert(id).then_some(()).ok_or_else(damaged)?;
            pending.extend(
                system
                    .entries(&inode)?
                    .iter()
                    .rev()
                    .map(|(name, id)| (path.join(OsStr::from_bytes(name)), *id)),
            );
        }
    }
    tar.into_inner()?.flush()
}
