//! Decides which files of a share a restore keeps, rewrites and deletes. It does no I/O.
//!
//! The snapshot from before a restore has everything in a [`Listing`] except devices. So nothing else is ever deleted.

use std::collections::{BTreeMap, BTreeSet};

use crate::places::capacity::Amount;
use crate::places::listing::{FileError, Item, Kind, Listing};

/// A smaller file is simply written again.
pub(super) const LARGE_BYTES: u64 = 64 << 10;
/// What a file system needs for an inode and its name.
const ENTRY_BYTES: u64 = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// The file has the right contents.
    Keep,
    /// About this many bytes of a large file differ.
    Rewrite(u64),
    Create,
    /// It is a further name of an earlier file.
    Link,
}

#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    /// The contents of a directory precede it.
    pub(super) deleted: Vec<(&'a [u8], &'a Item)>,
    /// The source's entries that the share lacks, and its regular files.
    pub(super) actions: Vec<(&'a [u8], &'a Item, Action)>,
}

/// The devices of a share, which stay, and the directories above them.
fn devices<'a>(source: &Listing, present: &'a Listing) -> Result<BTreeSet<&'a [u8]>, FileError> {
    let mut staying = BTreeSet::new();
    for (path, _) in present.iter().filter(|(_, item)| item.kind == Kind::Device) {
        let ends = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(end, _)| end);
        for part in ends.chain([path.len()]).filter_map(|end| path.get(..end)) {
            let present_kind = present.get(part).map(|item| item.kind);
            if source.get(part).is_some_and(|wanted| present_kind != Some(wanted.kind)) {
                let problem = "is a device, which no snapshot keeps, and is in the way; remove it";
                return Err(FileError::new(path, problem));
            }
            staying.insert(part);
        }
    }
    Ok(staying)
}

/// The inodes that have more names than the share has of them.
fn linked_outside(present: &Listing) -> BTreeSet<u64> {
    let mut missing_names = BTreeMap::new();
    for item in present.values().filter(|item| item.kind != Kind::Directory && item.links > 1) {
        let missing = missing_names.entry(item.inode).or_insert(item.links);
        *missing = missing.saturating_sub(1);
    }
    missing_names.into_iter().filter(|(_, missing)| *missing > 0).map(|(inode, _)| inode).collect()
}

/// `compare` returns how many bytes of a regular file differ between the source and the share.
pub(super) fn plan<'a>(
    source: &'a Listing,
    present: &'a Listing,
    mut compare: impl FnMut(&[u8], &Item, &Item) -> Result<u64, FileError>,
) -> Result<Plan<'a>, FileError> {
    let mut staying = devices(source, present)?;
    let mut plan = Plan::default();
    // The share's inode for each of the source's. rsync would not separate two names that must become two files.
    let mut inodes: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    let mut taken = BTreeSet::new();
    let linked_outside = linked_outside(present);
    for (path, wanted) in source.iter().filter(|(_, item)| item.kind != Kind::Device) {
        // A new owner, mode, time or attribute would also change the name outside the share, so such a file is replaced.
        let is_reusable = |found: &&Item| found.kind == wanted.kind && !linked_outside.contains(&found.inode);
        let found = present.get(path).filter(is_reusable);
        if wanted.kind != Kind::File {
            match found {
                Some(_) => drop(staying.insert(path.as_slice())),
                None => plan.actions.push((path, wanted, Action::Create)),
            }
            continue;
        }
        if let Some(&inode) = inodes.get(&wanted.inode) {
            match found {
                Some(found) if Some(found.inode) == inode => drop(staying.insert(path.as_slice())),
                _ => plan.actions.push((path, wanted, Action::Link)),
            }
            continue;
        }
        let found = found.filter(|found| !taken.contains(&found.inode));
        let action = match found {
            Some(found) if found.size == wanted.size || wanted.size > LARGE_BYTES => {
                match compare(path, wanted, found)? {
                    0 if found.size == wanted.size => Action::Keep,
                    // Another name of the file may need other contents.
                    differing if wanted.size > LARGE_BYTES && differing < wanted.size && found.links == 1 => {
                        Action::Rewrite(differing)
                    }
                    _ => Action::Create,
                }
            }
            _ => Action::Create,
        };
        let kept = if action == Action::Create { None } else { found.map(|found| found.inode) };
        if let Some(inode) = kept {
            taken.insert(inode);
            staying.insert(path.as_slice());
        }
        inodes.insert(wanted.inode, kept);
        plan.actions.push((path, wanted, action));
    }
    let deleted = present.iter().rev().filter(|(path, _)| !staying.contains(path.as_slice()));
    plan.deleted = deleted.map(|(path, item)| (path.as_slice(), item)).collect();
    plan.check_locks(source, present).map(|()| plan)
}

fn parent(path: &[u8]) -> &[u8] {
    path.iter().rposition(|byte| *byte == b'/').and_then(|end| path.get(..end)).unwrap_or_default()
}

impl Plan<'_> {
    /// Fails if the restore would change an immutable file or directory.
    fn check_locks(&self, source: &Listing, present: &Listing) -> Result<(), FileError> {
        let mut changed: Vec<&[u8]> = Vec::new();
        for (path, _) in &self.deleted {
            changed.extend([*path, parent(path)]);
        }
        for (path, _, action) in &self.actions {
            if *action != Action::Keep {
                changed.extend([*path, parent(path)]);
            }
        }
        let differs =
            |path: &[u8], found: &Item| source.get(path).is_some_and(|wanted| !wanted.has_metadata_of(found));
        let is_locked = |path: &&[u8]| present.get(*path).is_some_and(|found| found.is_locked);
        let adjusted = present.iter().filter(|(path, found)| found.is_locked && differs(path, found));
        let locked = changed.into_iter().find(is_locked).or(adjusted.map(|(path, _)| path.as_slice()).next());
        locked.map_or(Ok(()), |path| Err(FileError::locked(path)))
    }

    /// With `can_clone`, large files share their blocks with the source.
    pub(super) fn written(&self, can_clone: bool) -> Amount {
        let amount = |&(_, item, action): &(&[u8], &Item, Action)| match action {
            Action::Keep => Amount::default(),
            Action::Link => Amount { bytes: ENTRY_BYTES, inodes: 0 },
            Action::Create | Action::Rewrite(_) if can_clone && item.size > LARGE_BYTES => {
                Amount::file(ENTRY_BYTES)
            }
            Action::Create => Amount::file(item.allocated + ENTRY_BYTES),
            // rsync's blocks are not aligned with those of the comparison.
            Action::Rewrite(differing) => Amount { bytes: item.allocated.min(2 * differing), inodes: 0 },
        };
        self.actions.iter().map(amount).fold(Amount::default(), std::ops::Add::add)
    }

    /// What the deletions free, unless a snapshot or a clone shares it.
    pub(super) fn freed(&self) -> Amount {
        let only_names =
            self.deleted.iter().filter(|(_, item)| item.links == 1 || item.kind == Kind::Directory);
        only_names.map(|(_, item)| Amount::file(item.allocated)).fold(Amount::default(), std::ops::Add::add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `PATH:KIND:INODE`. The kinds are `d`irectory, `f`ile, `l`arge file, device (`c`), `i`mmutable file and
    /// immutable directory (`j`).
    fn listing(words: &str) -> Listing {
        let parts: Vec<Vec<&str>> = words.split_whitespace().map(|word| word.split(':').collect()).collect();
        let item = |word: &Vec<&str>| {
            let size = if word[1] == "l" { 1 << 20 } else { 10 };
            let kind = match word[1] {
                "d" | "j" => Kind::Directory,
                "c" => Kind::Device,
                _ => Kind::File,
            };
            let item = Item {
                kind,
                inode: word[2].parse().unwrap(),
                links: parts.iter().filter(|other| other[2] == word[2]).count().try_into().unwrap(),
                owner: 0,
                group: 0,
                mode: 0,
                size,
                allocated: size,
                changed: (0, 0),
                modified: (0, 0),
                is_locked: matches!(word[1], "i" | "j"),
            };
            (word[0].into(), item)
        };
        parts.iter().map(item).collect()
    }

    /// Five bytes differ in each file whose name begins with `x`.
    fn planned(source: &str, present: &str) -> String {
        let [source, present] = [source, present].map(listing);
        let plan = match plan(&source, &present, |path, _, _| Ok(if path[0] == b'x' { 5 } else { 0 })) {
            Ok(plan) => plan,
            Err(error) => return error.to_string(),
        };
        let deleted = plan.deleted.iter().map(|(path, _)| format!("Delete {}", path.escape_ascii()));
        let actions =
            plan.actions.iter().map(|(path, _, action)| format!("{action:?} {}", path.escape_ascii()));
        deleted.chain(actions).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn equal_file_is_kept_whatever_its_inode() {
        assert_eq!(planned("a:f:1 x:f:2", "a:f:7 x:f:8"), "Delete x, Keep a, Create x");
    }

    #[test]
    fn large_file_is_rewritten_unless_it_has_another_name() {
        assert_eq!(planned("x:l:1", "x:l:7"), "Rewrite(5) x");
        assert_eq!(planned("x:l:1", "x:l:7 y:l:7"), "Delete y, Delete x, Create x");
    }

    #[test]
    fn contents_are_deleted_before_their_directory() {
        let steps = planned("a:f:1", "a:d:7 a/b:d:8 a/b/c:f:9");
        assert_eq!(steps, "Delete a/b/c, Delete a/b, Delete a, Create a");
    }

    #[test]
    fn hard_links_follow_the_source() {
        assert_eq!(planned("a:f:1 b:f:2", "a:f:7 b:f:7"), "Delete b, Keep a, Create b");
        assert_eq!(planned("a:f:1 b:f:1", "a:f:7 b:f:8"), "Delete b, Keep a, Link b");
        assert_eq!(planned("a:f:1 b:f:1", "a:f:7 b:f:7"), "Keep a");
    }

    #[test]
    fn device_is_never_deleted() {
        assert_eq!(planned("", "dev:d:1 dev/null:c:2 dev/other:f:3"), "Delete dev/other");
        assert!(planned("dev:f:1", "dev:d:1 dev/null:c:2").starts_with("./dev/null is a device"));
    }

    #[test]
    fn immutable_file_is_refused_only_if_it_would_change() {
        assert_eq!(planned("a:f:1", "a:i:1"), "Keep a");
        assert!(planned("x:f:1", "x:i:1").starts_with("./x is immutable"));
    }

    #[test]
    fn immutable_directory_is_refused_only_if_its_entries_would_change() {
        assert_eq!(planned("d:d:1 d/a:f:2", "d:j:1 d/a:f:2"), "Keep d/a");
        assert!(planned("d:d:1 d/a:f:2", "d:j:1").starts_with("./d is immutable"));
        assert!(planned("d:d:1", "d:j:1 d/a:f:2").starts_with("./d is immutable"));
    }

    #[test]
    fn immutable_file_with_another_mode_is_refused() {
        let [source, mut present] = ["a:f:1", "a:i:1"].map(listing);
        present.get_mut(b"a".as_slice()).unwrap().mode = 0o600;
        assert!(plan(&source, &present, |_, _, _| Ok(0)).is_err());
    }

    #[test]
    fn only_changes_need_space() {
        let [source, present] = ["a:l:1 b:l:2 x:l:3", "a:l:1 c:f:2 x:l:3"].map(listing);
        let plan = plan(&source, &present, |path, _, _| Ok(if path == b"x" { 5 } else { 0 })).unwrap();
        assert_eq!(plan.written(false), Amount::file((1 << 20) + ENTRY_BYTES + 10));
        assert_eq!(plan.written(true), Amount { bytes: 2 * ENTRY_BYTES, inodes: 2 });
        assert_eq!(plan.freed(), Amount::file(10));
    }
}
