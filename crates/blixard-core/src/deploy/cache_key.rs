//! The key under which the result of an evaluation is cached.

use blixard_model::Sha256Hash;

use crate::model::EvaluationKey;
use crate::ports::nix::LockedSource;

/// Prefix hashed into every evaluation cache key, to separate it from other hashes.
const KEY_DOMAIN: &[u8] = b"blixard-evaluation-v2\0";

/// Computes the cache key for evaluating a flake source with this evaluator.
///
/// The source's hash covers its lock file. A substitute lock file is identified by its content-addressed path. The
/// key also includes everything else that a flake can read about itself: its path, directory, revision and dates.
pub fn cache_key(source: &LockedSource, evaluator: Sha256Hash) -> EvaluationKey {
    let mut text = KEY_DOMAIN.to_vec();
    text.extend(evaluator.0);
    text.extend(source.nar_hash.0);
    put(&mut text, source.path.as_str());
    put(&mut text, &source.subdir);
    put_option(&mut text, source.rev.as_deref());
    for number in [source.rev_count, source.last_modified] {
        put_option(&mut text, number.map(|number| number.to_string()).as_deref());
    }
    if let Some(lock) = &source.lock {
        put(&mut text, "lock");
        put(&mut text, lock.as_str());
    }
    if let Some(git) = &source.git {
        put(&mut text, "git");
        put_option(&mut text, git.dirty_rev.as_deref());
        text.push(u8::from(git.submodules));
    }
    EvaluationKey(Sha256Hash::of(&text))
}

fn put(text: &mut Vec<u8>, part: &str) {
    text.extend((part.len() as u64).to_le_bytes());
    text.extend(part.as_bytes());
}

fn put_option(text: &mut Vec<u8>, part: Option<&str>) {
    text.push(u8::from(part.is_some()));
    put(text, part.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::fixture::store_path;

    fn source() -> LockedSource {
        LockedSource {
            path: store_path("source"),
            nar_hash: Sha256Hash::of(b"source"),
            rev: None,
            rev_count: None,
            last_modified: Some(12),
            subdir: String::new(),
            lock: None,
            git: None,
        }
    }

    fn key(source: &LockedSource) -> EvaluationKey {
        cache_key(source, Sha256Hash::of(b"evaluator"))
    }

    #[test]
    fn key_covers_everything_a_flake_can_observe() {
        let base = source();
        let git = |dirty_rev: Option<&str>, submodules| {
            Some(crate::ports::nix::GitTree { dirty_rev: dirty_rev.map(str::to_owned), submodules })
        };
        let others = [
            LockedSource { git: git(None, false), ..base.clone() },
            LockedSource { git: git(None, true), ..base.clone() },
            LockedSource { git: git(Some("1-dirty"), false), ..base.clone() },
            LockedSource { git: git(Some("2-dirty"), false), ..base.clone() },
            LockedSource { path: store_path("other"), ..base.clone() },
            LockedSource { nar_hash: Sha256Hash::of(b"other"), ..base.clone() },
            LockedSource { rev: Some("12".to_owned()), ..base.clone() },
            LockedSource { rev: Some(String::new()), ..base.clone() },
            LockedSource { rev_count: Some(12), ..base.clone() },
            LockedSource { last_modified: None, ..base.clone() },
            LockedSource { last_modified: Some(13), ..base.clone() },
            LockedSource { subdir: "a".to_owned(), ..base.clone() },
            LockedSource { lock: Some(base.path.clone()), ..base.clone() },
        ];
        let mut keys: Vec<_> = others.iter().chain([&base]).map(key).collect();
        keys.push(cache_key(&base, Sha256Hash::of(b"another evaluator")));
        let distinct: BTreeSet<_> = keys.iter().copied().collect();
        assert_eq!(distinct.len(), keys.len());
    }
}
