//! Host directories that are shared with a guest.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SpecError;
use super::parse::{duplicate, is_file_name, rule_broken};
use blixard_types::STORE_DIR;

/// Maximum length of a virtiofs tag in bytes (virtio 1.2, 5.11.4).
const TAG_MAX: usize = 36;

/// Maximum length of a socket name. It is opened relative to its directory, and unix(7) allows 107 bytes for a path.
const SOCKET_MAX: usize = 100;

/// A host directory that is shared with the guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Share {
    /// The tag that the guest uses to mount the shared directory.
    pub tag: String,
    /// The directory on the host. Every host shares `/nix/store`. Any other directory must be in the host's
    /// `shared_directories` setting. With a relative path, Blixard creates a directory for this VM.
    pub source: String,
    /// The protocol with which the directory is shared with the guest: virtiofs or 9p.
    pub protocol: ShareProtocol,
    /// Whether the share is read-only. `/nix/store` is always read-only.
    #[serde(default, skip_serializing_if = "is_writable")]
    #[schemars(extend("default" = false))]
    pub read_only: bool,
    /// For virtiofs, the socket that the hypervisor connects to: a file name in the VM's directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<String>,
}

/// The protocol with which the directory is shared with the guest: virtiofs or 9p.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is the name of a protocol")]
pub enum ShareProtocol {
    Virtiofs,
    #[serde(rename = "9p")]
    NineP,
}

impl Share {
    /// Whether this is the Nix store, which every host shares read-only.
    #[must_use]
    pub fn is_store(&self) -> bool {
        self.source == STORE_DIR
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_writable(read_only: &bool) -> bool {
    !*read_only
}

/// Whether a path is absolute and normalised: no `.`, `..`, redundant slashes or control characters.
#[must_use]
pub fn is_plain_directory(path: &str) -> bool {
    let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.chars().any(char::is_control);
    path.len() <= 1024 && path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(plain))
}

/// Validates all shared directories of a spec.
pub(super) fn check(shares: &[Share]) -> Result<(), SpecError> {
    let (mut tags, mut sockets) = (BTreeSet::new(), BTreeSet::new());
    for (at, Share { tag, source, protocol, socket, .. }) in shares.iter().enumerate() {
        if !is_file_name(tag) || tag.len() > TAG_MAX {
            let rule = "a tag has 1 to 36 letters, digits, `-`, `_` or `.`, and must not start with `.`";
            return rule_broken(format!("shares[{at}].tag"), tag, rule);
        }
        if !tags.insert(tag) {
            return duplicate(format!("shares[{at}].tag"), tag);
        }
        if !is_plain_directory(source) && !is_plain_directory(&format!("/{source}")) {
            let rule = "expected a path without `.`, `..` or a trailing slash";
            return rule_broken(format!("shares[{at}].source"), source, rule);
        }
        if *protocol == ShareProtocol::NineP {
            continue;
        }
        let socket = socket.as_deref().unwrap_or_default();
        if !is_file_name(socket) || socket.len() > SOCKET_MAX {
            let rule = "virtiofs needs the name of a socket in the VM's directory, such as `store.sock`";
            return rule_broken(format!("shares[{at}].socket"), &socket, rule);
        }
        if !sockets.insert(socket) {
            return duplicate(format!("shares[{at}].socket"), &socket);
        }
    }
    Ok(())
}
