//! Tests of packing and unpacking, on real directories.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use tar::EntryType;

use super::*;

const LARGE: usize = 300_000;

fn into(target: &Path) -> Destination {
    Destination::Path { target: target.to_owned(), name: "copy".to_owned() }
}

/// Collects an archive, and calls `change` once, in the middle of the first large file.
struct Changing<F>(Vec<u8>, Option<F>);

impl<F: FnOnce()> Write for Changing<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(change) = self.1.take_if(|_| self.0.len() > LARGE / 2) {
            change();
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn packed(path: &Path, change: impl FnOnce()) -> (Vec<u8>, Vec<Note>) {
    let (mut writer, mut notes) = (Changing(Vec::new(), Some(change)), Vec::new());
    pack::write_archive(path, Holes::Kept, &mut writer, &mut |note| notes.push(note)).unwrap();
    (writer.0, notes)
}

/// Copies a directory with the files `large` and `small`. Returns their copies, and the notes.
fn copy_while(change: impl FnOnce(&Path)) -> ([Option<Vec<u8>>; 2], Vec<Note>) {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::write(from.path().join("large"), vec![7; LARGE]).unwrap();
    fs::write(from.path().join("small"), "last").unwrap();
    let (archive, notes) = packed(from.path(), || change(from.path()));
    assert_eq!(read_archive(archive.as_slice(), into(to.path())).unwrap(), []);
    (["large", "small"].map(|name| fs::read(to.path().join("copy").join(name)).ok()), notes)
}

fn resize(path: &Path, size: usize) {
    File::options().write(true).open(path).unwrap().set_len(size as u64).unwrap();
}

#[test]
fn growing_file_is_copied_at_its_first_size() {
    let (files, notes) = copy_while(|dir| resize(&dir.join("large"), 2 * LARGE));
    assert_eq!(files, [Some(vec![7; LARGE]), Some(b"last".to_vec())]);
    assert!(
        matches!(&notes[..], [note] if note.text.contains("/large changed") && !note.is_loss),
        "{notes:?}"
    );
}

#[test]
fn shrinking_file_is_copied_again() {
    let (files, notes) = copy_while(|dir| resize(&dir.join("large"), 10));
    assert_eq!((files, notes), ([Some(vec![7; 10]), Some(b"last".to_vec())], Vec::new()));
}

#[test]
fn vanished_file_is_a_named_loss() {
    let (files, notes) = copy_while(|dir| fs::remove_file(dir.join("small")).unwrap());
    assert_eq!(files, [Some(vec![7; LARGE]), None]);
    assert!(
        matches!(&notes[..], [note] if note.text.contains("/small: it was removed") && note.is_loss),
        "{notes:?}"
    );
}

#[test]
fn socket_is_skipped_and_named() {
    let dir = tempfile::tempdir().unwrap();
    drop(std::os::unix::net::UnixListener::bind(dir.path().join("db.sock")).unwrap());
    let (_, notes) = packed(dir.path(), || ());
    assert!(matches!(&notes[..], [note] if note.text.contains("/db.sock") && !note.is_loss), "{notes:?}");
}

#[test]
fn file_in_proc_has_its_data() {
    let to = tempfile::tempdir().unwrap();
    read_archive(packed("/proc/version".as_ref(), || ()).0.as_slice(), into(to.path())).unwrap();
    assert_eq!(fs::read(to.path().join("copy")).unwrap(), fs::read("/proc/version").unwrap());
}

#[test]
fn holes_are_neither_sent_nor_filled() {
    let dir = tempfile::tempdir().unwrap();
    let (source, size) = (File::create(dir.path().join("disk")).unwrap(), 1 << 36);
    let offsets = (1..40).map(|index| (index << 30) + 3);
    offsets.clone().for_each(|offset| source.write_all_at(b"data", offset).unwrap());
    source.set_len(size).unwrap();
    let (archive, _) = packed(&dir.path().join("disk"), || ());
    read_archive(archive.as_slice(), into(dir.path())).unwrap();
    let copy = File::open(dir.path().join("copy")).unwrap();
    assert_eq!(copy.metadata().unwrap().len(), size);
    assert!(archive.len() < 8 << 20 && copy.metadata().unwrap().blocks() < 16_384);
    for offset in offsets {
        let mut found = [1; 6];
        copy.read_exact_at(&mut found, offset - 1).unwrap();
        assert_eq!(&found, b"\0data\0");
    }
}

#[test]
fn named_link_and_pipe_are_written_to() {
    let dir = tempfile::tempdir().unwrap();
    let [source, file, link, pipe] = ["source", "file", "link", "pipe"].map(|name| dir.path().join(name));
    fs::write(&source, "new").unwrap();
    fs::write(&file, "old").unwrap();
    symlink(&file, &link).unwrap();
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
    let mut reader = File::options().read(true).write(true).open(&pipe).unwrap();
    for target in [&link, &pipe] {
        read_archive(packed(&source, || ()).0.as_slice(), into(target)).unwrap();
    }
    assert!(link.is_symlink() && pipe.metadata().unwrap().file_type().is_fifo());
    let mut piped = [0; 3];
    reader.read_exact(&mut piped).unwrap();
    assert_eq!((fs::read(file).unwrap().as_slice(), &piped), (b"new".as_slice(), b"new"));
    assert!(read_archive(packed(dir.path(), || ()).0.as_slice(), into(&pipe)).is_err());
}

#[test]
fn link_inside_the_target_is_neither_followed_nor_replaced() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), "old").unwrap();
    symlink("file", dir.path().join("copy")).unwrap();
    assert!(read_archive(crafted(&[("item", None)]).as_slice(), into(dir.path())).is_err());
    assert_eq!(fs::read(dir.path().join("copy")).unwrap(), b"old");
}

#[test]
fn data_after_the_end_of_the_archive_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let archive = [crafted(&[("item", None)]), crafted(&[("item/late", None)])].concat();
    assert!(read_archive(archive.as_slice(), into(dir.path())).unwrap_err().to_string().contains("changed"));
}

#[tokio::test]
async fn directory_is_copied_only_when_archive_is_finished() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::write(from.path().join("big"), vec![7; LARGE]).unwrap();
    symlink("big", from.path().join("link")).unwrap();
    for is_finished in [false, true] {
        let (mut packing, unpacking) = (pack(from.path().to_owned(), Holes::Filled), unpack(into(to.path())));
        while let Some(Part::Chunk(chunk)) = packing.next_part().await.unwrap() {
            assert!(unpacking.write(chunk).await);
        }
        if is_finished {
            unpacking.finish().await.unwrap();
        } else {
            unpacking.discard().await;
        }
        assert_eq!(fs::read_dir(to.path()).unwrap().count(), usize::from(is_finished));
    }
    assert_eq!(fs::read(to.path().join("copy/link")).unwrap(), vec![7; LARGE]);
}

/// An archive of empty entries, each with its path and its link target if it is a symbolic link.
fn crafted(entries: &[(&str, Option<&Path>)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, link) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_mode(0o4755);
        header.set_size(0);
        if let Some(link) = link {
            header.set_entry_type(EntryType::Symlink);
            header.set_link_name(link).unwrap();
        }
        header.set_cksum();
        builder.append(&header, io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn archive_cannot_write_outside_its_target() {
    let dir = tempfile::tempdir().unwrap();
    let absolute = format!("{}/evil", dir.path().display());
    for entries in [
        &[("item/../../evil", None)][..],
        &[(absolute.as_str(), None)],
        &[("other", None)],
        &[("item", Some(dir.path()))],
        &[("item/link", Some(dir.path())), ("item/link/evil", None)],
    ] {
        assert!(read_archive(crafted(entries).as_slice(), into(dir.path())).is_err(), "{entries:?}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{entries:?}");
    }
}

#[test]
fn existing_directory_is_kept_and_named() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("copy/kept")).unwrap();
    let error = read_archive(crafted(&[("item", None)]).as_slice(), into(dir.path())).unwrap_err();
    assert!(error.to_string().contains("/copy already exists; choose"), "{error}");
    assert!(dir.path().join("copy/kept").is_dir());
}

#[test]
fn setuid_bit_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    read_archive(crafted(&[("item", None)]).as_slice(), into(dir.path())).unwrap();
    assert_eq!(dir.path().join("copy").metadata().unwrap().permissions().mode() & 0o7777, 0o755);
}

#[test]
fn directories_keep_their_modes_and_times() {
    check_directories(&[("sticky", 0o1777), ("closed", 0o555)]);
}

#[test]
#[ignore = "needs the setgid bit, which Nix's sandbox forbids"]
fn directory_keeps_its_setgid_bit() {
    check_directories(&[("group", 0o2775)]);
}

fn check_directories(modes: &[(&str, u32)]) {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for &(name, mode) in modes {
        let path = from.path().join(name);
        fs::create_dir(&path).and_then(|()| fs::write(path.join("file"), "")).unwrap();
        File::open(&path)
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(7))
            .unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }
    read_archive(packed(from.path(), || ()).0.as_slice(), into(to.path())).unwrap();
    for &(name, mode) in modes {
        let found = to.path().join("copy").join(name).metadata().unwrap();
        assert_eq!((found.mode() & 0o7777, found.mtime()), (mode, 7), "{name}");
    }
}
