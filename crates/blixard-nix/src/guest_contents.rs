//! Reads what a runner exposes about its guest. A flake controls these files, so reads are bounded and never leave the
//! runner's closure.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use blixard_core::ports::nix::GuestContents;
use blixard_model::{Sha256Hash, StorePath};

/// Written by Blixard's guest module if the guest's store is a disk image, or if the guest switches.
const LISTING: &str = "share/blixard/contents";
/// microvm.nix links the NixOS system here if the runner references it.
const UNITS: &str = "share/microvm/system/etc/systemd/system";

const LISTING_MAX_BYTES: u64 = 4 << 20;
const UNIT_FILE_MAX_BYTES: u64 = 256 << 10;
const UNIT_FILES_MAX: usize = 4096;

pub(crate) async fn read(runner: StorePath, closure: Vec<StorePath>) -> Option<GuestContents> {
    let closure = Closure(closure.iter().map(|path| path.as_path().to_owned()).collect());
    tokio::task::spawn_blocking(move || closure.contents(runner.as_path())).await.ok().flatten()
}

/// The store paths that may be read.
struct Closure(BTreeSet<PathBuf>);

impl Closure {
    fn contents(&self, runner: &Path) -> Option<GuestContents> {
        if let Some(listing) = self.read(&runner.join(LISTING), LISTING_MAX_BYTES) {
            return Some(GuestContents::parse(&String::from_utf8_lossy(&listing)));
        }
        Some(GuestContents { unit_files: self.unit_files(&runner.join(UNITS))?, ..GuestContents::default() })
    }

    fn unit_files(&self, directory: &Path) -> Option<BTreeMap<String, Sha256Hash>> {
        let mut files = Vec::new();
        for name in self.list(directory)? {
            let path = directory.join(&name);
            match self.list(&path) {
                None => files.push(name),
                Some(drop_ins) if path.extension().is_some_and(|extension| extension == "d") => {
                    files.extend(drop_ins.iter().map(|file| format!("{name}/{file}")));
                }
                // Such as `multi-user.target.wants`.
                Some(_) => {}
            }
            if files.len() > UNIT_FILES_MAX {
                return None;
            }
        }
        // A masked unit links to /dev/null, and counts as empty.
        let hashed = |file: String| {
            let bytes = self.read(&directory.join(&file), UNIT_FILE_MAX_BYTES).unwrap_or_default();
            (file, Sha256Hash::of(&bytes))
        };
        Some(files.into_iter().map(hashed).collect())
    }

    fn resolve(&self, path: &Path) -> Option<PathBuf> {
        fs::canonicalize(path).ok().filter(|path| path.ancestors().any(|above| self.0.contains(above)))
    }

    fn list(&self, directory: &Path) -> Option<Vec<String>> {
        let entries = fs::read_dir(self.resolve(directory)?).ok()?.take(UNIT_FILES_MAX + 1);
        Some(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
    }

    /// Returns `None` for a file of more than `max` bytes.
    fn read(&self, file: &Path, max: u64) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        fs::File::open(self.resolve(file)?).ok()?.take(max + 1).read_to_end(&mut bytes).ok()?;
        (bytes.len() as u64 <= max).then_some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn units_are_read_only_inside_closure() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap();
        let (runner, other) = (top.join("runner"), top.join("other"));
        let (closure, units) = (Closure([runner.clone()].into()), runner.join(UNITS));
        assert_eq!(closure.contents(&runner), None);
        for below in ["a.service.d", "b.target.wants"] {
            fs::create_dir_all(units.join(below)).unwrap();
            fs::write(units.join(below).join("file"), "text").unwrap();
        }
        fs::write(&other, "path abc 1 private").unwrap();
        symlink(&other, units.join("c.service")).unwrap();
        fs::create_dir(runner.join("share/blixard")).unwrap();
        symlink(&other, runner.join(LISTING)).unwrap();
        let files = [("a.service.d/file", "text"), ("c.service", "")];
        let unit_files = files.map(|(file, text)| (file.to_owned(), Sha256Hash::of(text.as_bytes()))).into();
        assert_eq!(closure.contents(&runner), Some(GuestContents { unit_files, ..GuestContents::default() }));
    }
}
