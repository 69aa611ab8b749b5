//! Deltas and their restore on a real file system. The transcripts and scenarios compare them with `qemu-img`.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use super::delta::{Delta, Parent, hash_files, keep_hashes};
use super::download::{DOWNLOAD, assemble};
use super::manifest::{Chain, Part, part_name};
use super::*;
use crate::copies::tests::write_at;

struct Series {
    dir: tempfile::TempDir,
    image: File,
    chain: Chain,
}

fn data() -> VolumeName {
    "data".parse().unwrap()
}

impl Series {
    /// A base, and two deltas with a discard and a growth to an odd size.
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(DOWNLOAD)).unwrap();
        let image = File::create_new(dir.path().join("live")).unwrap();
        let chain = Chain { image: String::new(), size_bytes: 0, files: Vec::new(), checksum: None };
        let mut series = Self { dir, image, chain };
        series.write(2 << 20, &b"base.".repeat(2 << 20)).unwrap();
        file::punch(&series.image, 3 << 20, 4 << 20).unwrap();
        series.write(4090, b"across two blocks").unwrap();
        series.write(16 << 20, &[7; 512]).unwrap();
        series
    }

    /// Changes the image, and backs it up.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.image.write_all_at(bytes, offset)?;
        let (dir, work, chain) = (self.dir.path(), tempfile::tempdir()?, &mut self.chain);
        let name = part_name(&data(), chain.files.len());
        let parent = chain.room_bytes().map(|room_bytes| Parent {
            hash_files: hash_files(dir, &data()),
            checksum: chain.checksum,
            room_bytes,
        });
        let file = File::create(dir.join(DOWNLOAD).join(&name))?;
        chain.size_bytes = self.image.metadata()?.len();
        let mut delta = Delta::new(file.try_clone()?, chain.size_bytes, work.path(), &data(), parent)?;
        delta.scan(&self.image, false, &|_, _| Ok(()))?;
        chain.checksum = Some(delta.finish("")?);
        chain.files.push(Part { name, size_bytes: file.metadata()?.len(), modified_ms: 1 });
        (0..2).try_for_each(|_| keep_hashes(work.path(), dir, &data(), chain.files.len() == 1))
    }

    fn damage(&self, name: &str, offset: u64, length: usize) {
        write_at(&self.dir.path().join(name), offset, &vec![0; length]);
    }

    /// It is cancelled after this many sections.
    fn restore(&self, sections: u32) -> Result<(), CopyError> {
        let left = Cell::new(sections);
        let pulse = move |_, _| {
            left.get().checked_sub(1).map(|rest| left.set(rest)).ok_or_else(|| io::Error::other("cancelled"))
        };
        assemble(&self.chain, self.dir.path(), &data(), &pulse)
    }
}

#[test]
fn restore_continues_after_each_interruption() {
    let series = Series::new();
    assert!(series.chain.files[1..].iter().all(|part| part.size_bytes < 64 << 10));
    assert!((0..40).position(|sections| series.restore(sections).is_ok()).unwrap() > 5);
    let [restored, live] = ["data.img", "live"].map(|name| fs::read(series.dir.path().join(name)).unwrap());
    assert!(restored == live);
}

#[test]
fn restore_finds_one_wrong_byte() {
    let series = Series::new();
    series.damage("download/data.0.qcow2", 5000, 1);
    assert!(series.restore(100).unwrap_err().to_string().contains("does not match its checksum"));
}

#[test]
fn damaged_hashes_need_a_base() {
    for (name, length) in [("data.hashes", 8192), ("data.digests", 16)] {
        let mut series = Series::new();
        series.damage(name, 0, length);
        let error = failed("write", Path::new(name))(series.write(0, &[0; 8192]).unwrap_err());
        assert!(needs_base(&error).is_some(), "{error}");
    }
}

#[test]
fn large_change_needs_a_base() {
    let error = Series::new().write(0, &vec![1; 17 << 20]).unwrap_err();
    assert!(error.to_string().contains("half of their base"));
}

#[test]
fn only_the_newest_file_is_readable() {
    let (series, dir) = (Series::new(), tempfile::tempdir().unwrap());
    fs::write(dir.path().join("data.2.qcow2"), "").unwrap();
    lay_out(&Manifest::new(String::new(), [(data(), series.chain)].into()), dir.path()).unwrap();
    let modes =
        [0, 1, 2].map(|index| dir.path().join(part_name(&data(), index)).metadata().unwrap().mode() & 0o777);
    assert_eq!(modes, [0o600, 0o600, 0o644]);
}
