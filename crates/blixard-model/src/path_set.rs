//! Sets of URL paths that are made of prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::definition::PathPrefix;
use serde::{Deserialize, Serialize};

/// The longest matching prefix decides whether a path is in the set. No entry repeats the value of its parent, so equal
/// sets compare equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PathSet(BTreeMap<PathPrefix, bool>);

/// Whether `path` is `prefix` or lies below it. The root is empty.
pub fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl PathSet {
    /// The paths below any of these valid prefixes. The root may be empty.
    pub fn below<'a>(prefixes: impl IntoIterator<Item = &'a str>) -> Self {
        let parse =
            |prefix: &str| PathPrefix::try_from(if prefix.is_empty() { "/" } else { prefix }.to_owned());
        Self::from_fn(prefixes.into_iter().flat_map(parse).collect(), |_| true)
    }

    pub fn all() -> Self {
        Self::below([""])
    }

    fn from_fn(prefixes: BTreeSet<PathPrefix>, is_member: impl Fn(&str) -> bool) -> Self {
        let mut set = Self::default();
        for prefix in prefixes {
            let is_included = is_member(prefix.trimmed());
            if set.contains(prefix.trimmed()) != is_included {
                set.0.insert(prefix, is_included);
            }
        }
        set
    }

    fn combine(&self, other: &Self, operation: fn(bool, bool) -> bool) -> Self {
        let prefixes = self.0.keys().chain(other.0.keys()).cloned().collect();
        Self::from_fn(prefixes, |path| operation(self.contains(path), other.contains(path)))
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.combine(other, |left, right| left && right)
    }

    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.combine(other, |left, right| left && !right)
    }

    pub fn contains(&self, path: &str) -> bool {
        self.entries().rfind(|(prefix, _)| is_below(path, prefix)).is_some_and(|(_, is_included)| is_included)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each prefix without its final slash, and whether it is included. A prefix follows its parents.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (&str, bool)> {
        self.0.iter().map(|(prefix, is_included)| (prefix.trimmed(), *is_included))
    }
}

impl fmt::Display for PathSet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |wanted: bool| {
            let prefixes = self.0.iter().filter(|(_, is_included)| **is_included == wanted);
            prefixes.map(|(prefix, _)| prefix.as_str()).collect::<Vec<_>>().join(", ")
        };
        match list(false) {
            excluded if excluded.is_empty() => out.write_str(&list(true)),
            excluded => write!(out, "{} (except {excluded})", list(true)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_prefix_of_whole_segments_decides() {
        let set = PathSet::below(["/a", "/a-b/c"]).difference(&PathSet::below(["/a/b"]));
        let paths = ["/", "/a", "/ab", "/a/c", "/a/b/c", "/a-b", "/a-b/c"];
        assert_eq!(paths.map(|path| set.contains(path)), [false, true, false, true, false, false, true]);
    }

    #[test]
    fn equal_sets_have_one_form() {
        let rest = PathSet::all().difference(&PathSet::below(["/a", "/a/b"]));
        assert_eq!(rest.to_string(), "/ (except /a)");
        assert_eq!(PathSet::all().difference(&rest), PathSet::below(["/a"]));
        assert!(rest.intersection(&PathSet::below(["/a/c"])).is_empty());
    }
}
