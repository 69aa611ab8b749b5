//! The backup file format.
//!
//! ```text
//! magic (16 bytes) │ length of the body (8, big-endian) │ SHA-256 of the body (32) │ body
//! body: format version (4, big-endian) │ header: one line of JSON │ checkpoint of the cluster state
//! ```
//! Everything up to the format version is the same in all versions. The checksum covers the version, so that damage is
//! never reported as a newer format.

use blixard_core::hash::sha256;
use blixard_core::time::UnixMillis;
use blixard_model::Sha256Hash;
use serde::{Deserialize, Serialize};

pub(super) const MAGIC: &[u8; 16] = b"blixard-backup\n\0";
/// The newest backup file format version. It adds the other keys that a cluster uses after a rotation.
const VERSION: u32 = 3;
/// The format version of a backup whose only key is the cluster key.
const VERSION_WITH_ONE_KEY: u32 = 2;
/// The format version of a backup without a cluster key, which older programs can also read.
const VERSION_WITHOUT_KEY: u32 = 1;

/// The contents of a backup file. It has no `Debug`, because it holds the CA key.
pub(super) struct Backup {
    pub(super) header: Header,
    /// A checkpoint of the cluster state.
    pub(super) state: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Header {
    pub(super) created: UnixMillis,
    /// The cluster's certificate authority (CA). `None` before `cluster init`.
    pub(super) authority: Option<StoredAuthority>,
    /// The cluster key in hexadecimal, if the cluster has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cluster_key: Option<String>,
    /// The other keys that the cluster state names, in hexadecimal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) other_keys: Vec<String>,
}

/// The cluster's certificate authority (CA), as stored in a backup.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct StoredAuthority {
    pub(super) certificate_der: Vec<u8>,
    pub(super) key_pem: String,
}

/// Why a file is not a usable backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormatError {
    #[error("the file is not a Blixard backup")]
    Foreign,
    #[error("the backup file is truncated; use another copy of the backup")]
    Truncated,
    #[error("the backup file is damaged: its checksum does not match; use another copy of the backup")]
    Checksum,
    #[error(
        "the backup file has format version {0}, but this program reads up to {VERSION}; install the version of \
         Blixard that wrote it"
    )]
    Version(u32),
    #[error("the backup file's header is invalid")]
    Header(#[from] serde_json::Error),
}

impl Backup {
    pub(super) fn encode(&self) -> Result<Vec<u8>, serde_json::Error> {
        let header = serde_json::to_vec(&self.header)?;
        let version = match (&self.header.cluster_key, self.header.other_keys.as_slice()) {
            (None, _) => VERSION_WITHOUT_KEY,
            (Some(_), []) => VERSION_WITH_ONE_KEY,
            (Some(_), _) => VERSION,
        };
        Ok(frame(&[&version.to_be_bytes()[..], &header, b"\n", &self.state].concat()))
    }

    pub(super) fn decode(file: &[u8]) -> Result<Self, FormatError> {
        let (version, body) = unframe(file)?.split_first_chunk().ok_or(FormatError::Foreign)?;
        match u32::from_be_bytes(*version) {
            VERSION_WITHOUT_KEY..=VERSION => {}
            other => return Err(FormatError::Version(other)),
        }
        let mut parts = body.splitn(2, |&byte| byte == b'\n');
        let header = serde_json::from_slice(parts.next().unwrap_or_default())?;
        Ok(Self { header, state: parts.next().unwrap_or_default().to_vec() })
    }
}

pub(super) fn frame(body: &[u8]) -> Vec<u8> {
    [&MAGIC[..], &(body.len() as u64).to_be_bytes(), &sha256(body).0, body].concat()
}

/// The length that the start of a backup file gives for its body.
pub(super) fn body_bytes(start: &[u8]) -> Option<u64> {
    start.strip_prefix(MAGIC)?.first_chunk().copied().map(u64::from_be_bytes)
}

/// Verifies a backup file's length and checksum, and returns its body.
fn unframe(file: &[u8]) -> Result<&[u8], FormatError> {
    let Some(rest) = file.strip_prefix(MAGIC) else {
        return Err(if MAGIC.starts_with(file) { FormatError::Truncated } else { FormatError::Foreign });
    };
    let (length, rest) = rest.split_first_chunk().ok_or(FormatError::Truncated)?;
    let (checksum, body) = rest.split_first_chunk().ok_or(FormatError::Truncated)?;
    let length = u64::from_be_bytes(*length);
    let intact = sha256(body) == Sha256Hash(*checksum);
    match (intact, (body.len() as u64).cmp(&length)) {
        (true, std::cmp::Ordering::Equal) => Ok(body),
        (false, std::cmp::Ordering::Less) => Err(FormatError::Truncated),
        _ => Err(FormatError::Checksum),
    }
}
