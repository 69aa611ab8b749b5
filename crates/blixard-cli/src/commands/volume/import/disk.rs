//! The source file of `volume import`: checks that it is a raw disk that no VM uses, and reads its data without the
//! holes.

use std::fs::{File, Metadata};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use blixard_api::v1::import_volume_request::Extent;
use bytes::Bytes;
use rustix::io::Errno;

use crate::error::{ErrorKind, Failure};

const SECTOR: u64 = 512;
/// Block size in bytes. An all-zero block of an imported disk becomes a hole in the sparse file.
const BLOCK: usize = 4096;
/// Maximum bytes of disk data per import message; gRPC messages are limited to 4 MiB.
const CHUNK: u64 = 1 << 20;

/// A file format that is not a raw disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    /// A disk format, by its name in qemu-img.
    Image(&'static str),
    /// A compressed file or an archive.
    Packed(&'static str),
}

/// Magic numbers that identify files that are not raw disks, with their byte offsets.
const SIGNATURES: [(usize, &[u8], Format); 13] = [
    (0, b"QFI\xfb", Format::Image("qcow2")),
    (0, b"QED\0", Format::Image("qed")),
    (0, b"KDMV", Format::Image("vmdk")),
    (0, b"# Disk DescriptorFile", Format::Image("vmdk")),
    (0, b"vhdxfile", Format::Image("vhdx")),
    (0, b"conectix", Format::Image("vpc")),
    (64, b"\x7f\x10\xda\xbe", Format::Image("vdi")),
    (0, b"\x1f\x8b\x08", Format::Packed("gzip")),
    (0, b"\xfd7zXZ\0", Format::Packed("xz")),
    (0, b"\x28\xb5\x2f\xfd", Format::Packed("zstd")),
    (4, b"1AY&SY", Format::Packed("bzip2")),
    (0, b"PK\x03\x04", Format::Packed("zip")),
    (257, b"ustar", Format::Packed("tar")),
];

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the source is not a regular file, a block device or a directory")]
    NotADisk,
    #[error("the disk's format is {}, not raw", match .0 { Format::Image(name) | Format::Packed(name) => name })]
    NotRaw(Format),
    #[error("the disk has {0} bytes, but a raw disk consists of {SECTOR}-byte sectors")]
    Size(u64),
    #[error("another process has locked the disk, probably a running hypervisor")]
    Locked,
    #[error("the disk changed while it was read")]
    Changed,
}

/// Why a file cannot be imported.
#[derive(Debug, thiserror::Error)]
#[error("cannot import {}: {problem}", path.display())]
pub(super) struct DiskError {
    path: PathBuf,
    problem: Problem,
}

impl From<DiskError> for Failure {
    fn from(error: DiskError) -> Self {
        let (kind, hint) = match &error.problem {
            Problem::Io(cause) if cause.kind() == io::ErrorKind::NotFound => {
                return Self::new(ErrorKind::NotFound, error);
            }
            Problem::Io(cause) if cause.kind() == io::ErrorKind::PermissionDenied => {
                (ErrorKind::Permission, "run the command as a user who can read the file".to_owned())
            }
            Problem::Io(_) => return Self::new(ErrorKind::Internal, error),
            Problem::NotADisk | Problem::Size(_) => (
                ErrorKind::Refused,
                "name the disk image itself; `file FILE` shows what a file is".to_owned(),
            ),
            Problem::NotRaw(Format::Image(name)) => {
                let convert = format!("qemu-img convert -f {name} -O raw {} disk.raw", error.path.display());
                (ErrorKind::Refused, format!("convert it with `{convert}`, and import disk.raw"))
            }
            Problem::NotRaw(Format::Packed(_)) => {
                (ErrorKind::Refused, "unpack it, and import the raw disk that it contains".to_owned())
            }
            Problem::Locked | Problem::Changed => (
                ErrorKind::Refused,
                "stop the VM that uses the disk: `systemctl stop microvm@NAME`".to_owned(),
            ),
        };
        Self::new(kind, error).hint(hint)
    }
}

/// A raw disk image that `volume import` reads once from start to end.
#[derive(Debug)]
pub(super) struct Disk {
    path: PathBuf,
    file: File,
    /// The disk file's metadata when it was opened, used to detect that another process wrote to it.
    opened: Metadata,
    size: u64,
    /// The byte offset in the disk file at which `buffer` starts.
    position: u64,
    /// Bytes that were read from the disk file and not yet returned.
    buffer: Bytes,
}

impl Disk {
    pub(super) fn open(path: &Path) -> Result<Self, DiskError> {
        Self::open_checked(path).map_err(|problem| DiskError { path: path.to_owned(), problem })
    }

    fn open_checked(path: &Path) -> Result<Self, Problem> {
        // Check the file type before opening the file, because opening a FIFO blocks.
        let kind = path.metadata()?.file_type();
        if !kind.is_file() && !kind.is_block_device() && !kind.is_dir() {
            return Err(Problem::NotADisk);
        }
        let mut file = if kind.is_dir() { archive(path)? } else { File::open(path)? };
        let opened = file.metadata()?;
        let size = file.seek(SeekFrom::End(0))?;
        if let Some(format) = format_of(&read(&file, 0, size.min(SECTOR))?)
            && !kind.is_dir()
        {
            return Err(Problem::NotRaw(format));
        }
        if size == 0 || !size.is_multiple_of(SECTOR) {
            return Err(Problem::Size(size));
        }
        if is_locked(&opened) {
            return Err(Problem::Locked);
        }
        Ok(Self { path: path.to_owned(), file, opened, size, position: 0, buffer: Bytes::new() })
    }

    pub(super) const fn size(&self) -> u64 {
        self.size
    }

    /// The disk's next run of blocks that are not all zeros. Returns `None` at the end, if the file has not changed.
    pub(super) fn next_extent(&mut self) -> Result<Option<Extent>, DiskError> {
        self.find_extent().map_err(|problem| DiskError { path: self.path.clone(), problem })
    }

    fn find_extent(&mut self) -> Result<Option<Extent>, Problem> {
        while !self.buffer.is_empty() || self.refill()? {
            self.take_run(true);
            let offset = self.position;
            let data = self.take_run(false);
            if !data.is_empty() {
                return Ok(Some(Extent { offset, data }));
            }
        }
        let version = |metadata: &Metadata| (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
        if version(&self.file.metadata()?) == version(&self.opened) {
            Ok(None)
        } else {
            Err(Problem::Changed)
        }
    }

    /// Removes and returns the buffer's leading blocks: the all-zero ones if `zeros` is true, and otherwise the ones
    /// with data.
    fn take_run(&mut self, zeros: bool) -> Bytes {
        let is_zero = |block: &[u8]| [0; BLOCK].starts_with(block);
        let run = self.buffer.chunks(BLOCK).take_while(|block| is_zero(block) == zeros);
        let length: usize = run.map(<[u8]>::len).sum();
        self.position += length as u64;
        self.buffer.split_to(length)
    }

    /// Reads the next chunk of the disk file into the buffer, skipping any hole (unallocated range). Returns false at
    /// the end of the data.
    fn refill(&mut self) -> Result<bool, Problem> {
        self.position = match rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Data(self.position)) {
            Ok(position) => position.min(self.size),
            Err(Errno::NXIO) => self.size,
            // Block devices do not report holes (unallocated ranges), so continue reading at the current position.
            Err(Errno::INVAL) => self.position,
            Err(error) => return Err(Problem::Io(error.into())),
        };
        self.buffer = read(&self.file, self.position, CHUNK.min(self.size - self.position))?.into();
        Ok(!self.buffer.is_empty())
    }
}

/// Packs a directory for a relative share into a temporary file.
#[expect(clippy::disallowed_methods, reason = "tar reads the caller's own files, with their ACLs")]
fn archive(dir: &Path) -> io::Result<File> {
    if dir.read_dir()?.next().is_none() {
        return Err(io::Error::other("the directory is empty"));
    }
    // /tmp may be in memory.
    let file = tempfile::tempfile_in(std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()))?;
    let options = ["--create", "--file=-", "--numeric-owner", "--acls", "--xattrs", "--sparse", "."];
    let output = std::process::Command::new("tar")
        .args(options)
        .current_dir(dir)
        .stdout(file.try_clone()?)
        .output()?;
    let reason = blixard_model::text::one_line(
        String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("tar has failed"),
    );
    if output.status.success() { Ok(file) } else { Err(io::Error::other(reason)) }
}

fn read(file: &File, offset: u64, length: u64) -> Result<Vec<u8>, Problem> {
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    match file.read_exact_at(&mut bytes, offset) {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(Problem::Changed),
        Err(error) => Err(error.into()),
    }
}

fn format_of(head: &[u8]) -> Option<Format> {
    let has = |offset: usize, magic: &[u8]| head.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    SIGNATURES.iter().find(|(offset, magic, _)| has(*offset, magic)).map(|(.., format)| *format)
}

/// Whether another process holds a lock on the disk file, according to `proc_locks(5)`. QEMU locks its disks, so this
/// detects a running guest even if it writes nothing during the import.
#[cfg(target_os = "linux")]
fn is_locked(file: &Metadata) -> bool {
    let major = rustix::fs::major(file.dev());
    let minor = rustix::fs::minor(file.dev());
    let id = format!("{major:02x}:{minor:02x}:{}", file.ino());
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();
    locks.split_whitespace().any(|field| field == id)
}

#[cfg(not(target_os = "linux"))]
const fn is_locked(_: &Metadata) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tempfile::NamedTempFile;

    use super::*;

    fn file_with(size: u64, writes: &[(u64, &[u8])]) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        file.as_file().set_len(size).unwrap();
        for (offset, data) in writes {
            file.as_file().write_all_at(data, *offset).unwrap();
        }
        file
    }

    fn problem_of(path: &Path) -> String {
        Disk::open(path).unwrap_err().problem.to_string()
    }

    #[test]
    fn extents_skip_holes_and_zero_blocks() {
        let size = (8 << 20) + 512;
        let writes: [(u64, &[u8]); 4] =
            [(1, b"a"), (4096, &[0; 8192]), ((3 << 20) - 1, b"bc"), (size - 1, b"d")];
        let file = file_with(size, &writes);
        let mut disk = Disk::open(file.path()).unwrap();
        let (mut copy, mut sent) = (vec![0; usize::try_from(size).unwrap()], 0);
        while let Some(Extent { offset, data }) = disk.next_extent().unwrap() {
            copy[usize::try_from(offset).unwrap()..][..data.len()].copy_from_slice(&data);
            sent += data.len();
        }
        assert!(copy == std::fs::read(file.path()).unwrap());
        assert_eq!(sent, 3 * BLOCK + 512);
    }

    #[test]
    fn input_that_is_not_a_raw_disk_is_refused() {
        let problem = |size, writes: &[(u64, &[u8])]| problem_of(file_with(size, writes).path());
        assert_eq!(problem(1024, &[(0, b"QFI\xfb\0\0\0\x03")]), "the disk's format is qcow2, not raw");
        assert_eq!(problem(1024, &[(64, b"\x7f\x10\xda\xbe")]), "the disk's format is vdi, not raw");
        assert_eq!(problem(20, &[(0, b"\x28\xb5\x2f\xfd")]), "the disk's format is zstd, not raw");
        assert_eq!(problem(0, &[]), "the disk has 0 bytes, but a raw disk consists of 512-byte sectors");
        assert_eq!(problem(513, &[]), "the disk has 513 bytes, but a raw disk consists of 512-byte sectors");
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(problem_of(directory.path()), "the directory is empty");
        assert_eq!(
            problem_of(Path::new("/dev/null")),
            "the source is not a regular file, a block device or a directory"
        );
    }

    #[test]
    fn disk_that_changes_during_the_import_is_refused() {
        let file = file_with(4096, &[(0, b"data")]);
        let mut disk = Disk::open(file.path()).unwrap();
        assert!(disk.next_extent().unwrap().is_some());
        file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_matches!(disk.next_extent().unwrap_err().problem, Problem::Changed);
    }
}
