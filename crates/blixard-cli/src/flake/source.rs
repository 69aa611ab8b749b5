//! Parses `nix flake metadata --json`, and derives a flake ID that is stable across commits. Pure.

use blixard_api::v1::{FlakeSource, GitTree};
use blixard_model::{Sha256Hash, StorePath};
use serde::Deserialize;
use serde_json::Value;

/// Query keys of a flake URL that change between commits, or that only affect how the flake is fetched.
const VOLATILE_KEYS: [&str; 8] =
    ["rev", "ref", "narHash", "lastModified", "revCount", "dirtyRev", "shallow", "allRefs"];

/// Query keys of a flake URL that identify the flake or its contents. Any other key is specific to the server, and may
/// hold a token.
const STABLE_KEYS: [&str; 11] = [
    "dir",
    "exportIgnore",
    "host",
    "keytype",
    "lfs",
    "publicKey",
    "publicKeys",
    "submodules",
    "unpack",
    "verifyCommit",
    DIGEST,
];

/// The query key in a flake ID whose value is a hash of the URL's server-specific parameters.
const DIGEST: &str = "others";

/// The part of `nix flake metadata --json` that is needed (Nix 2.18 to 2.35).
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Metadata {
    original_url: String,
    /// `original_url` with registry names looked up.
    resolved_url: Option<String>,
    /// The flake's URL, locked to a revision.
    url: Option<String>,
    /// Store path of the flake's source tree. Determinate Nix omits it with `lazy-trees`.
    pub(super) path: Option<String>,
    pub(super) locked: Locked,
    /// The lock file, as it is or as Nix would write it.
    #[serde(default)]
    pub(super) locks: Value,
}

/// What the flake was locked to. A tree with uncommitted changes has neither `rev` nor `revCount`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Locked {
    pub(super) nar_hash: Option<String>,
    dir: Option<String>,
    rev: Option<String>,
    rev_count: Option<u64>,
    last_modified: Option<u64>,
    dirty_rev: Option<String>,
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    submodules: bool,
    #[serde(default)]
    lfs: bool,
}

impl Metadata {
    /// The references that may yield the flake's tree, the likelier one first. The locked reference differs from the
    /// given one if the flake itself enables submodules or Git LFS.
    pub(super) fn references(&self, given: &str) -> Vec<String> {
        let mut references: Vec<String> = std::iter::once(given.to_owned()).chain(self.url.clone()).collect();
        let is_added = |is_on: bool, key: &str| is_on && !given.contains(key);
        if is_added(self.locked.submodules, "submodules=") || is_added(self.locked.lfs, "lfs=") {
            references.reverse();
        }
        references
    }

    pub(super) fn into_source(self, path: &StorePath, nar_hash: Sha256Hash) -> FlakeSource {
        let url = self.resolved_url.unwrap_or(self.original_url);
        let Locked { kind, dir, rev, rev_count, last_modified, dirty_rev, submodules, .. } = self.locked;
        FlakeSource {
            id: source_id(&url),
            path: path.to_string(),
            nar_hash: nar_hash.to_string(),
            subdir: dir.unwrap_or_default(),
            rev,
            rev_count,
            last_modified,
            lock: None,
            git: (kind == "git").then_some(GitTree { dirty_rev, submodules }),
        }
    }
}

/// The stable ID of a flake: its normalized URL without per-commit parts and without secrets.
pub(super) fn source_id(url: &str) -> String {
    let (place, query) = url.split_once('?').unwrap_or((url, ""));
    let (scheme, rest) = place.split_once(':').unwrap_or(("", place));
    let rest = match scheme {
        // These URLs have the form owner/repo/branch-or-revision. The ID keeps only the owner and the repository.
        "github" | "gitlab" | "sourcehut" => rest.split('/').take(2).collect::<Vec<_>>().join("/"),
        _ => without_secret(scheme, rest),
    };
    let rest = match rest.trim_end_matches('/') {
        "" => rest.as_str(),
        trimmed => trimmed,
    };
    let place = match scheme {
        "" => rest.to_owned(),
        // Nix turns `git+file:./x` into `git+file:/x`.
        _ if scheme.ends_with("file") && rest.starts_with('/') && !rest.starts_with("//") => {
            format!("{scheme}://{rest}")
        }
        _ => format!("{scheme}:{rest}"),
    };
    let kept = stable_query(query);
    if kept.is_empty() { place } else { format!("{place}?{}", kept.join("&")) }
}

/// The stable part of a query, sorted. Server-specific keys (`?project=a&private_token=…`) are replaced by a digest. If
/// they were dropped, two flakes could share an ID, and `deploy --prune` of one would delete the VMs of the other.
fn stable_query(query: &str) -> Vec<String> {
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let pairs = pairs.filter(|(key, value)| !value.is_empty() && !VOLATILE_KEYS.contains(key));
    let (known, mut others): (Vec<_>, Vec<_>) = pairs.partition(|(key, _)| STABLE_KEYS.contains(key));
    let mut kept: Vec<String> = known.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if !others.is_empty() {
        others.sort_unstable();
        // The hash is truncated, so that an access token in the URL cannot be recovered from it.
        let [a, b, c, d, ..] = Sha256Hash::of(format!("{others:?}").as_bytes()).0;
        kept.push(format!("{DIGEST}={:08x}", u32::from_be_bytes([a, b, c, d])));
    }
    kept.sort_unstable();
    kept
}

/// Removes the password from a flake URL. Over HTTP it also removes the user name, which is often a token.
fn without_secret(scheme: &str, rest: &str) -> String {
    let Some(authority_on) = rest.strip_prefix("//") else {
        return rest.to_owned();
    };
    let (authority, path) = match authority_on.find('/') {
        Some(at) => authority_on.split_at(at),
        None => (authority_on, ""),
    };
    let Some((user, host)) = authority.rsplit_once('@') else {
        return rest.to_owned();
    };
    if scheme.ends_with("http") || scheme.ends_with("https") {
        return format!("//{host}{path}");
    }
    let user = user.split_once(':').map_or(user, |(user, _)| user);
    format!("//{user}@{host}{path}")
}

#[cfg(test)]
mod tests;
