//! Decides whether a builder may reuse its earlier result for a VM.
//!
//! A result is valid for the source that it came from. It is valid for another source only if a second evaluation, at
//! another store path, gave the same result, and everything that this evaluation read is unchanged.
//! docs/design/evaluation-cache.md has the reasons. Out of scope: storing results, and observing an evaluation.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Sha256Hash, StorePath};
use serde::{Deserialize, Serialize};

use crate::model::EvaluationKey;
use crate::ports::nix::{GitTree, LockedSource, Miss, Obstacle};

/// The number of sources for which one VM's result is kept.
const SOURCES_KEPT: usize = 4;
/// Enough for three versions of a VM, each with and without uncommitted changes.
const TRACES_KEPT: usize = 6;

/// The files of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tree {
    /// A hash of all names, types, modes and link targets. Nix can learn these without opening a file.
    pub layout: Sha256Hash,
    /// The hash of each regular file, by its path in the source.
    pub files: BTreeMap<String, Sha256Hash>,
}

/// What an evaluation printed for one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Printed {
    pub json: String,
    /// Warnings and traces, which a reuse repeats.
    pub messages: Vec<String>,
}

/// Everything in a source that an evaluation has depended on, except for the source's store path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reads {
    layout: Sha256Hash,
    subdir: String,
    lock: Option<StorePath>,
    /// The attributes of `self`, with the values of those that were used. `self ? rev` cannot be observed.
    attributes: BTreeMap<String, Option<String>>,
    files: BTreeMap<String, Sha256Hash>,
}

/// The attributes of `self` from which its others derive.
fn attributes(source: &LockedSource) -> BTreeMap<&'static str, String> {
    let git = source.git.as_ref();
    let all = [
        ("narHash", Some(source.nar_hash.to_string())),
        ("rev", source.rev.clone()),
        ("revCount", source.rev_count.map(|count| count.to_string())),
        ("lastModified", source.last_modified.map(|time| time.to_string())),
        ("dirtyRev", git.and_then(|git| git.dirty_rev.clone())),
        ("submodules", git.map(|git| git.submodules.to_string())),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The same files, as they would appear after a commit, or with uncommitted changes. An edit usually switches between
/// the two states.
pub fn in_other_git_state(source: &LockedSource) -> Option<LockedSource> {
    let git = source.git.as_ref()?;
    let (rev, dirty_rev) = match (&source.rev, &git.dirty_rev) {
        (Some(rev), None) => (None, Some(format!("{rev}-dirty"))),
        (None, Some(dirty)) => (Some(dirty.strip_suffix("-dirty")?.to_owned()), None),
        _ => return None,
    };
    let rev_count = rev.as_ref().map(|_| 1);
    let git = Some(GitTree { dirty_rev, submodules: git.submodules });
    Some(LockedSource { rev, rev_count, git, ..source.clone() })
}

impl Reads {
    /// Describes an evaluation that has opened these files, and has used these attributes of `self`.
    pub fn new(
        source: &LockedSource,
        tree: &Tree,
        opened: &BTreeSet<String>,
        used: &BTreeSet<String>,
    ) -> Self {
        let is_used = |name: &str| {
            let derived = match name {
                "rev" => "shortRev",
                "dirtyRev" => "dirtyShortRev",
                "lastModified" => "lastModifiedDate",
                other => other,
            };
            used.contains(name) || used.contains(derived)
        };
        let attributes = attributes(source).into_iter();
        let files = tree.files.iter().filter(|(name, _)| opened.contains(*name));
        Self {
            layout: tree.layout,
            subdir: source.subdir.clone(),
            lock: source.lock.clone(),
            attributes: attributes
                .map(|(name, value)| (name.to_owned(), is_used(name).then_some(value)))
                .collect(),
            files: files.map(|(name, hash)| (name.clone(), *hash)).collect(),
        }
    }

    /// The first difference that an evaluation of this source could notice.
    fn difference(&self, source: &LockedSource, tree: &Tree) -> Option<Miss> {
        let now = attributes(source);
        if !self.attributes.keys().eq(now.keys()) {
            return Some(Miss::GitState);
        }
        if self.lock != source.lock || self.subdir != source.subdir {
            return Some(Miss::Lock);
        }
        if self.layout != tree.layout {
            return Some(Miss::Layout);
        }
        if let Some((name, _)) = self.files.iter().find(|(name, hash)| tree.files.get(*name) != Some(hash)) {
            return Some(Miss::File(name.clone()));
        }
        let mut used = self.attributes.iter().filter(|(_, value)| value.is_some());
        let (name, _) = used.find(|(name, value)| now.get(name.as_str()) != value.as_ref())?;
        Some(Miss::Attribute(name.clone()))
    }
}

/// The recent results of one VM of one flake, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Results {
    exact: Vec<(EvaluationKey, Printed)>,
    traced: Vec<(Reads, Result<Printed, Obstacle>)>,
    /// The sources that have reused a result, until an evaluation has confirmed it.
    #[serde(default)]
    reused: Vec<(EvaluationKey, Printed)>,
}

fn result_for(results: &[(EvaluationKey, Printed)], key: EvaluationKey) -> Option<&Printed> {
    results.iter().find(|(other, _)| *other == key).map(|(_, printed)| printed)
}

fn add_newest(results: &mut Vec<(EvaluationKey, Printed)>, key: EvaluationKey, printed: Printed) {
    results.retain(|(other, _)| *other != key);
    results.insert(0, (key, printed));
    results.truncate(SOURCES_KEPT);
}

impl Results {
    /// The result of an evaluation of exactly this source.
    pub fn exact(&self, key: EvaluationKey) -> Option<&Printed> {
        result_for(&self.exact, key)
    }

    /// The result that this source has reused, if no evaluation has confirmed it yet.
    pub fn reused(&self, key: EvaluationKey) -> Option<&Printed> {
        result_for(&self.reused, key)
    }

    /// The result for another source in which nothing differs that the VM reads. `tree` is called only if it matters.
    pub fn reusable<'a>(
        &self,
        source: &LockedSource,
        tree: impl FnOnce() -> Option<&'a Tree>,
    ) -> Result<&Printed, Miss> {
        if self.exact.is_empty() {
            return Err(Miss::New);
        }
        let tree = tree().ok_or(Miss::Unreadable)?;
        let mut miss = Miss::Unchecked;
        for (reads, result) in &self.traced {
            match reads.difference(source, tree) {
                None => return result.as_ref().map_err(|obstacle| Miss::Obstacle(*obstacle)),
                Some(difference) if matches!(miss, Miss::Unchecked | Miss::GitState) => miss = difference,
                Some(_) => {}
            }
        }
        Err(miss)
    }

    /// Whether the second evaluation of this source would add nothing.
    pub fn is_traced(&self, source: &LockedSource, tree: &Tree) -> bool {
        self.traced.iter().any(|(reads, _)| reads.difference(source, tree).is_none())
    }

    pub fn add_exact(&mut self, key: EvaluationKey, printed: Printed) {
        self.reused.retain(|(other, _)| *other != key);
        add_newest(&mut self.exact, key, printed);
    }

    pub fn add_reused(&mut self, key: EvaluationKey, printed: Printed) {
        add_newest(&mut self.reused, key, printed);
    }

    /// Adds the second evaluation of the source `key`. Its result becomes reusable if it is that of the first one.
    pub fn add_traced(&mut self, key: EvaluationKey, reads: Reads, result: Result<Printed, Obstacle>) {
        let agrees = |second: &Printed| self.exact(key).is_some_and(|first| first.json == second.json);
        let result =
            result.and_then(|second| if agrees(&second) { Ok(second) } else { Err(Obstacle::SourcePath) });
        self.traced.insert(0, (reads, result));
        self.traced.truncate(TRACES_KEPT);
    }

    /// Ends the reuse of every result, because one has proved wrong. The reads stay, so that the same files do not pass
    /// the check by chance again.
    pub fn distrust(&mut self) {
        self.reused.clear();
        for (_, result) in &mut self.traced {
            *result = Err(Obstacle::SourcePath);
        }
    }
}

#[cfg(test)]
mod tests;
