//! The packages and systemd units of a guest, as far as its runner exposes them.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::Sha256Hash;

/// What a runner exposes about its guest, in addition to its own closure.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GuestContents {
    /// The store paths inside the guest's disk image. The runner does not reference them.
    pub paths: Vec<ListedPath>,
    /// The hashes of the unit files and drop-ins, by path relative to `/etc/systemd/system`.
    pub unit_files: BTreeMap<String, Sha256Hash>,
    /// The hashes of the configuration files, by absolute path. Only a guest that switches lists this and the rest.
    pub files: BTreeMap<String, Sha256Hash>,
    /// Those of `files` for which a switch restarts no unit.
    pub unwatched_files: BTreeSet<String>,
    /// The units that a switch neither restarts nor reloads.
    pub kept_units: BTreeSet<String>,
}

/// A store path with an abbreviated hash, so that listing it creates no reference.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedPath {
    /// The part after the hash, such as `nginx-1.28.0`.
    pub name: String,
    /// The first [`Self::HASH_LENGTH`] characters of the hash.
    pub hash: String,
    /// The NAR size in bytes.
    pub size: u64,
}

impl ListedPath {
    /// Must match `modules/guest/list-contents.nix`.
    pub const HASH_LENGTH: usize = 12;
}

impl GuestContents {
    /// Parses a runner's `share/blixard/contents`. `list-contents.nix` and `switch/list-gaps.nix` in `modules/guest`
    /// describe the lines. Others are ignored, so that the format can grow.
    pub fn parse(text: &str) -> Self {
        let mut contents = Self::default();
        for line in text.lines() {
            match *line.split(' ').collect::<Vec<_>>().as_slice() {
                ["path", hash, size, name] => {
                    let path = |size| ListedPath { name: name.to_owned(), hash: hash.to_owned(), size };
                    contents.paths.extend(size.parse().ok().map(path));
                }
                ["unit", hash, file] => {
                    contents.unit_files.extend(parse_hash(hash).map(|hash| (file.to_owned(), hash)));
                }
                ["file", hash, ref path @ ..] => {
                    contents.files.extend(parse_hash(hash).map(|hash| (path.join(" "), hash)));
                }
                ["unwatched", ref path @ ..] => {
                    contents.unwatched_files.insert(path.join(" "));
                }
                ["kept", unit] => {
                    contents.kept_units.insert(unit.to_owned());
                }
                _ => {}
            }
        }
        contents
    }
}

fn parse_hash(hexadecimal: &str) -> Option<Sha256Hash> {
    format!("sha256:{hexadecimal}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_and_invalid_lines_are_ignored() {
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        let text = format!(
            "path abc 7 nginx-1.28\npath abc -1 x\nkernel 6\nunit {empty} a.service\nunit 0 b.service"
        );
        let contents = GuestContents::parse(&text);
        assert_eq!(contents.paths, [ListedPath { name: "nginx-1.28".into(), hash: "abc".into(), size: 7 }]);
        assert_eq!(contents.unit_files, [("a.service".to_owned(), Sha256Hash::of(b""))].into());
    }
}
