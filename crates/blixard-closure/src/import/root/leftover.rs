//! Verifies unregistered trees in the store directory.
//!
//! A killed import or a build can leave complete trees behind. One is reused only if its hash matches and every mode,
//! owner and timestamp is canonical for the Nix store.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use blixard_model::PathRecord;
use nix_archive::nar::{CaseHack, hash_path};

use crate::nar::DEPTH_MAX;

pub(super) fn is_reusable(path: &Path, record: &PathRecord) -> bool {
    let same = || {
        let hashed = hash_path(path, CaseHack::Disabled).ok()?;
        Some((hashed.sha256, hashed.size) == (record.nar_hash.0, record.nar_size))
    };
    is_stored(path, 0).unwrap_or(false) && same().unwrap_or(false)
}

fn is_stored(path: &Path, depth: usize) -> io::Result<bool> {
    let metadata = fs::symlink_metadata(path)?;
    if (metadata.uid(), metadata.gid(), metadata.mtime()) != (0, 0, 1) || depth > DEPTH_MAX {
        return Ok(false);
    }
    let mode = metadata.mode() & 0o7777;
    if metadata.is_symlink() {
        return Ok(true);
    }
    if metadata.is_file() {
        // Reject a file with several hard links, because it could be changed through another one.
        return Ok([0o444, 0o555].contains(&mode) && metadata.nlink() == 1);
    }
    if !metadata.is_dir() || mode != 0o555 {
        return Ok(false);
    }
    for entry in fs::read_dir(path)? {
        if !is_stored(&entry?.path(), depth + 1)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs::{File, FileTimes, Permissions};
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::{Duration, UNIX_EPOCH};

    use blixard_model::Sha256Hash;

    use super::*;

    fn store(path: &Path, mode: u32, mtime: u64) {
        let file = File::open(path).unwrap();
        file.set_times(FileTimes::new().set_modified(UNIX_EPOCH + Duration::from_secs(mtime))).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn only_canonical_matching_tree_is_reused() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path().join("tree");
        fs::create_dir(&tree).unwrap();
        fs::write(tree.join("file"), "text").unwrap();
        let hashed = hash_path(&tree, CaseHack::Disabled).unwrap();
        let record = PathRecord {
            path: "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-a".parse().unwrap(),
            nar_hash: Sha256Hash(hashed.sha256),
            nar_size: hashed.size,
            references: [].into(),
        };
        for (file_mode, mtime, mode, whole) in [
            (0o444, 1, 0o555, true),
            (0o644, 1, 0o555, false),
            // Sticky instead of setuid: this test runs in a Nix build, where setuid is forbidden.
            (0o1555, 1, 0o555, false),
            (0o444, 2, 0o555, false),
            (0o444, 1, 0o755, false),
        ] {
            store(&tree.join("file"), file_mode, mtime);
            store(&tree, mode, 1);
            assert_eq!(is_reusable(&tree, &record), whole, "{file_mode:o} {mtime} {mode:o}");
        }
        store(&tree.join("file"), 0o444, 1);
        store(&tree, 0o555, 1);
        let other = PathRecord { nar_hash: Sha256Hash::of(b"other"), ..record };
        assert!(!is_reusable(&tree, &other));
    }
}
