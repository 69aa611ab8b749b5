//! Lists or archives a path of a guest's files, wherever they are stored. A link never leads out of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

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
    /// Negative before 1970.
    pub(crate) modified_s: i64,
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

    fn header(&self) -> Header {
        let mut header = Header::new_gnu();
        let [uid, gid] = self.owner;
        header.set_uid(uid);
        header.set_gid(gid);
        header.set_mode((self.mode & 0o7777) as u32);
        header.set_mtime(self.modified_s.cast_unsigned());
        header.set_size(if self.kind().is_file() { self.size } else { 0 });
        header.set_entry_type(self.kind());
        header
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

    /// Where a file's data begins on its disk.
    fn position(&self, _file: &Self::Node) -> io::Result<u64> {
        Ok(0)
    }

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
                    let is_dir = self.status(&current)?.kind().is_dir();
                    let found = if is_dir { self.children(&current)?.remove(&name) } else { None };
                    let missing = || failure("does not exist; list its directory, or choose an earlier copy");
                    let found = found.ok_or_else(missing)?;
                    if !self.status(&found)?.kind().is_symlink() {
                        above.push(std::mem::replace(&mut current, found));
                        continue;
                    }
                    let target = self.target(&found)?;
                    links += 1;
                    if target.starts_with(b"/") || links > LINKS_MAX {
                        let target = target.escape_ascii();
                        return Err(failure(&format!("has a link to {target}; use that path")));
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
            let status @ Status { mode, owner: [uid, gid], size, modified_s } = self.status(&node)?;
            let link = if status.kind().is_symlink() { self.target(&node)? } else { Vec::new() };
            let [name, link] = [name, link].map(String::from_utf8_lossy_owned);
            let [mode, uid, gid] = [mode, uid, gid].map(|number| u32::try_from(number).unwrap_or_default());
            let modified_at_ms = u64::try_from(modified_s).unwrap_or_default().saturating_mul(1000);
            sink(FilesPart::Entry(FileEntry { name, mode, uid, gid, size_bytes: size, modified_at_ms, link }))
        })
    }

    /// Writes the archive that `vm cp` uses too. The files come last, in the order of their data, because restic downloads
    /// about a mebibyte around each read.
    fn archive(&self, root: Self::Node, sink: Sink<'_>) -> io::Result<()> {
        let mut tar = tar::Builder::new(BufWriter::with_capacity(MESSAGE_MAX, Parts(sink)));
        let mut pending = vec![(PathBuf::from("item"), root)];
        let mut directories = BTreeSet::new();
        let mut files = Vec::new();
        while let Some((path, node)) = pending.pop() {
            let status = self.status(&node)?;
            match status.kind() {
                EntryType::Regular => files.push((self.position(&node)?, path, status, node)),
                EntryType::Symlink => append_link(&mut tar, status.header(), &path, &self.target(&node)?)?,
                EntryType::Directory => {
                    tar.append_data(&mut status.header(), &path, io::empty())?;
                    let mut children: Vec<_> = self.children(&node)?.into_iter().collect();
                    // Inodes are stored in the order of their numbers.
                    children.sort_by(|(_, first), (_, second)| second.cmp(first));
                    for (name, child) in children {
                        pending.push((path.join(OsStr::from_bytes(&name)), child));
                    }
                    if !directories.insert(node) {
                        let problem = "its file system is damaged: a directory contains itself";
                        return Err(io::Error::other(problem));
                    }
                }
                _ => tar.append_data(&mut status.header(), &path, io::empty())?,
            }
        }
        files.sort_by_key(|(position, ..)| *position);
        for (_, path, status, node) in files {
            let contents = BufReader::with_capacity(MESSAGE_MAX, self.reader(&node)?);
            tar.append_data(&mut status.header(), &path, contents)?;
        }
        tar.into_inner()?.flush()
    }
}

/// Unlike `append_link`, this keeps a target such as `a//b/./` as it is.
fn append_link(
    tar: &mut tar::Builder<impl Write>,
    mut header: Header,
    path: &Path,
    target: &[u8],
) -> io::Result<()> {
    if header.set_link_name_literal(target).is_err() {
        let mut long = Header::new_gnu();
        long.set_entry_type(EntryType::GNULongLink);
        long.set_size(target.len() as u64 + 1);
        long.set_cksum();
        tar.append(&long, target.chain(&[0][..]))?;
    }
    tar.append_data(&mut header, path, io::empty())
}

/// A directory of the host that nothing changes.
pub(crate) struct Directory;

impl Tree for Directory {
    type Node = PathBuf;

    fn status(&self, path: &PathBuf) -> io::Result<Status> {
        let metadata = path.symlink_metadata()?;
        Ok(Status {
            mode: metadata.mode().into(),
            owner: [metadata.uid(), metadata.gid()].map(u64::from),
            size: metadata.len(),
            modified_s: metadata.mtime(),
        })
    }

    fn children(&self, path: &PathBuf) -> io::Result<BTreeMap<Vec<u8>, PathBuf>> {
        fs::read_dir(path)?
            .map(|entry| entry.map(|entry| (entry.file_name().into_vec(), entry.path())))
            .collect()
    }

    fn target(&self, path: &PathBuf) -> io::Result<Vec<u8>> {
        Ok(fs::read_link(path)?.into_os_string().into_vec())
    }

    fn reader(&self, path: &PathBuf) -> io::Result<impl Read> {
        fs::File::open(path)
    }
}
