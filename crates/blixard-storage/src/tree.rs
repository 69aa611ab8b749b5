//! Lists or archives a path of a guest's files, wherever they are stored. A link never leads out of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use blixard_core::ports::files::{FileEntry, FilesPart};
use tar::{EntryType, Header};

pub(crate) const MESSAGE_MAX: usize = 256 << 10;
const LINKS_MAX: usize = 40;

type Sink<'a> = &'a mut dyn FnMut(FilesPart) -> io::Result<()>;

pub(crate) struct Status {
    pub(crate) mode: u64,
    /// The UID and the GID.
    pub(crate) owner: [u64; 2],
    pub(crate) size: u64,
    pub(crate) modified_s: u64,
}

impl Status {
    const fn kind(&self) -> EntryType {
        match self.mode >> 12 {
            0o04 => EntryType::Directory,
            0o10 => EntryType::Regular,
            0o12 => EntryType::Symlink,
            _ => EntryType::Fifo,
        }
    }
}

struct Parts<'a>(Sink<'a>);

impl Write for Parts<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = bytes.get(..MESSAGE_MAX).unwrap_or(bytes);
        self.0(FilesPart::Archive(bytes.to_vec())).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) trait Tree {
    type Node: Ord;

    fn status(&self, node: &Self::Node) -> io::Result<Status>;
    /// Without `.` and `..`.
    fn children(&self, directory: &Self::Node) -> io::Result<BTreeMap<Vec<u8>, Self::Node>>;
    fn target(&self, link: &Self::Node) -> io::Result<Vec<u8>>;
    fn reader(&self, file: &Self::Node) -> io::Result<impl Read>;

    /// Follows the links that stay within the tree.
    fn find(&self, mut current: Self::Node, path: &str) -> io::Result<Self::Node> {
        let parts = |path: &[u8]| path.rsplit(|&byte| byte == b'/').map(<[u8]>::to_vec).collect::<Vec<_>>();
        let (mut rest, mut above, mut links) = (parts(path.as_bytes()), Vec::new(), 0);
        let failure = |problem: &str| io::Error::other(format!("{path} {problem}"));
        while let Some(name) = rest.pop() {
            match name.as_slice() {
                b"" | b"." => {}
                b".." => current = above.pop().ok_or_else(|| failure("leads out of the volume"))?,
                _ => {
                    let found = if self.status(&current)?.kind().is_dir() {
                        self.children(&current)?.remove(&name)
                    } else {
                        None
                    };
                    let found = found.ok_or_else(|| {
                        failure("does not exist; list its directory, or choose an earlier copy")
                    })?;
                    if !self.status(&found)?.kind().is_symlink() {
                        above.push(std::mem::replace(&mut current, found));
                        continue;
                    }
                    let target = self.target(&found)?;
                    links += 1;
                    if target.starts_with(b"/") || links > LINKS_MAX {
                        return Err(failure(&format!(
                            "has a link to {}; use that path",
                            target.escape_ascii()
                        )));
                    }
                    rest.extend(parts(&target));
                }
            }
        }
        Ok(current)
    }

    fn send(&self, root: Self::Node, path: &str, extracts: bool, sink: Sink<'_>) -> io::Result<()> {
        let node = self.find(root, path)?;
        if extracts {
            return self.archive(node, sink);
        }
        let listed = if self.status(&node)?.kind().is_dir() {
            self.children(&node)?
        } else {
            [(path.rsplit('/').next().unwrap_or_default().into(), node)].into()
        };
        listed.into_iter().try_for_each(|(name, node)| {
            let own @ Status { mode, owner: [uid, gid], size, modified_s } = self.status(&node)?;
            let link = if own.kind().is_symlink() { self.target(&node)? } else { Vec::new() };
            let [name, link] = [name, link].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            let [mode, uid, gid] = [mode, uid, gid].map(|number| u32::try_from(number).unwrap_or_default());
            sink(FilesPart::Entry(FileEntry {
                name,
                mode,
                uid,
                gid,
                size_bytes: size,
                modified_at_ms: modified_s.saturating_mul(1000),
                link,
            }))
        })
    }

    /// Writes the archive that `vm cp` uses too.
    fn archive(&self, root: Self::Node, sink: Sink<'_>) -> io::Result<()> {
        let mut tar = tar::Builder::new(BufWriter::with_capacity(MESSAGE_MAX, Parts(sink)));
        let (mut pending, mut directories) = (vec![(PathBuf::from("item"), root)], BTreeSet::new());
        while let Some((path, node)) = pending.pop() {
            let (own, mut header) = (self.status(&node)?, Header::new_gnu());
            let [uid, gid] = own.owner;
            header.set_uid(uid);
            header.set_gid(gid);
            header.set_mode((own.mode & 0o7777) as u32);
            header.set_mtime(own.modified_s);
            header.set_size(if own.kind().is_file() { own.size } else { 0 });
            header.set_entry_type(own.kind());
            match own.kind() {
                EntryType::Regular => tar.append_data(
                    &mut header,
                    &path,
                    BufReader::with_capacity(MESSAGE_MAX, self.reader(&node)?),
                )?,
                EntryType::Symlink => {
                    tar.append_link(&mut header, &path, OsStr::from_bytes(&self.target(&node)?))?;
                }
                _ => tar.append_data(&mut header, &path, io::empty())?,
            }
            if own.kind().is_dir() {
                pending.extend(
                    self.children(&node)?
                        .into_iter()
                        .rev()
                        .map(|(name, child)| (path.join(OsStr::from_bytes(&name)), child)),
                );
                if !directories.insert(node) {
                    return Err(io::Error::other("its file system is damaged: a directory contains itself"));
                }
            }
        }
        tar.into_inner()?.flush()
    }
}

/// A directory of the host that nothing changes.
pub(crate) struct Directory;

impl Tree for Directory {
    type Node = PathBuf;

    fn status(&self, path: &PathBuf) -> io::Result<Status> {
        let own = path.symlink_metadata()?;
        Ok(Status {
            mode: own.mode().into(),
            owner: [own.uid(), own.gid()].map(u64::from),
            size: own.len(),
            modified_s: own.mtime().try_into().unwrap_or_default(),
        })
    }

    fn children(&self, path: &PathBuf) -> io::Result<BTreeMap<Vec<u8>, PathBuf>> {
        fs::read_dir(path)?.map(|entry| entry.map(|own| (own.file_name().into_vec(), own.path()))).collect()
    }

    fn target(&self, path: &PathBuf) -> io::Result<Vec<u8>> {
        Ok(fs::read_link(path)?.into_os_string().into_vec())
    }

    fn reader(&self, path: &PathBuf) -> io::Result<impl Read> {
        fs::File::open(path)
    }
}
