//! Finds the suggested paths that the daemon would refuse: nothing may be listed inside a writable share, or overlap
//! Blixard's directories.

use std::collections::BTreeSet;
use std::path::Path;

use blixard_model::codec::host::decode_image_directory;

use super::quoted;
use crate::model::{DirectoryUse, NodeFacts};

/// The defaults. A host may have others.
const RESERVED: [&str; 3] = ["/var/lib/blixard", "/etc/blixard/credentials", "/run/blixard-vms"];

#[derive(Default)]
pub(super) struct Nesting<'a> {
    /// The paths that every host lists. Settings that conflict with another path may be meant for a host without it.
    listed: BTreeSet<&'a str>,
    /// The writable shares among those, and the ones that the VMs need.
    writable: BTreeSet<&'a str>,
}

impl<'a> Nesting<'a> {
    pub(super) fn new(hosts: &[&'a NodeFacts], wanted_writable: impl Iterator<Item = &'a str>) -> Self {
        let mut nesting = Self { writable: wanted_writable.collect(), ..Self::default() };
        let Some(first) = hosts.first() else { return nesting };
        for (entry, allowed) in &first.policy.sharing.directories {
            if hosts.iter().any(|host| host.policy.sharing.directories.get(entry) != Some(allowed)) {
                continue;
            }
            let image_directory = decode_image_directory(entry);
            nesting.listed.insert(image_directory.unwrap_or(entry));
            if image_directory.is_none() && *allowed == DirectoryUse::Write {
                nesting.writable.insert(entry);
            }
        }
        nesting
    }

    /// The comment that takes the place of the setting for `path`, if that setting would be invalid.
    pub(super) fn conflict(&self, path: &str) -> Option<String> {
        let overlaps = |reserved: &&str| Path::new(path).starts_with(reserved) || is_inside(reserved, path);
        if let Some(reserved) = RESERVED.into_iter().find(overlaps) {
            return Some(format!(
                "  # {} overlaps Blixard's own directory {reserved}; use another path.",
                quoted(path)
            ));
        }
        if let Some(outer) = self.writable.iter().find(|outer| is_inside(path, outer)) {
            return Some(comment(path, outer));
        }
        let inner = self.listed.iter().find(|inner| is_inside(inner, path))?;
        self.writable.contains(path).then(|| comment(inner, path))
    }
}

fn is_inside(inner: &str, outer: &str) -> bool {
    inner != outer && Path::new(inner).starts_with(outer)
}

fn comment(inner: &str, outer: &str) -> String {
    format!(
        "  # {} is inside the writable share {}, where a VM could replace it with a link. Move it out, use it \
         through that share, or make that share `readOnly`.",
        quoted(inner),
        quoted(outer)
    )
}
