//! Join tokens: single-use strings that admit a machine to the cluster.
//!
//! The format is `blixard1.<secret>.<fingerprint>.<address>[,<address>…]`. The secret authenticates the machine, the CA
//! fingerprint authenticates the cluster, and the addresses locate its servers. Secret and fingerprint are base64url
//! without padding.
//!
//! The addresses are followed by pins, which are hashes of the servers' public keys, each written as the address
//! `key-<hex>.invalid:1`, which cannot be resolved (RFC 6761).

use std::fmt;
use std::str::FromStr;

use blixard_model::{NodeAddress, Sha256Hash};
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};

const PREFIX: &str = "blixard1";
/// Prefix hashed with every join token secret, to separate it from other hashes.
const HASH_DOMAIN: &[u8] = b"blixard-join-token-v1\0";

/// A join token's secret: 256 random bits. The cluster stores only its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenSecret(pub [u8; 32]);

impl TokenSecret {
    /// The hash that identifies the token. It needs no salt, because 256 random bits cannot be guessed.
    pub fn hash(&self) -> Sha256Hash {
        Sha256Hash::of(&[HASH_DOMAIN, &self.0].concat())
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("TokenSecret")
    }
}

/// The first 128 bits of the hash of a server's public key. The CA key is not enough to impersonate a pinned server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyPin(pub(crate) [u8; 16]);

impl KeyPin {
    const PREFIX: &str = "key-";
    const SUFFIX: &str = ".invalid:1";

    /// Shortens the hash of a server's public key to the form that a join token contains.
    pub fn of(key: Sha256Hash) -> Self {
        Self(key.0.first_chunk().copied().unwrap_or_default())
    }

    fn parse(text: &str) -> Result<Self, JoinTokenError> {
        let hex = text.strip_circumfix(Self::PREFIX, Self::SUFFIX);
        let bytes = hex.and_then(|hex| HEXLOWER.decode(hex.as_bytes()).ok()?.try_into().ok());
        bytes.map(Self).ok_or(JoinTokenError::Damaged { part: "server key" })
    }
}

impl fmt::Display for KeyPin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}{}", Self::PREFIX, HEXLOWER.encode(&self.0), Self::SUFFIX)
    }
}

/// The token with which a machine finds, authenticates and joins a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The secret that proves that the machine may join the cluster.
    pub secret: TokenSecret,
    /// The SHA-256 hash of the CA certificate.
    pub fingerprint: Sha256Hash,
    /// The addresses of the servers that a joining machine tries, in order.
    pub addresses: Vec<NodeAddress>,
    /// The key hashes of the servers to which a joining machine may send the token's secret. Empty in a token from an
    /// older server.
    pub pins: Vec<KeyPin>,
}

/// Why a join token is invalid. The messages do not quote it, because it is a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinTokenError {
    #[error(
        "invalid join token: it must begin with `{PREFIX}.` (create one with `blixard cluster token \
         create`, and for a rejoin add `--node NAME`)"
    )]
    Prefix,
    #[error("the join token is incomplete: expected {PREFIX}.SECRET.FINGERPRINT.ADDRESS")]
    Incomplete,
    /// A part of the join token has the wrong length or encoding.
    #[error("the {part} in the join token is damaged")]
    Damaged { part: &'static str },
    #[error("the join token contains an invalid address")]
    Address(#[from] blixard_model::AddressError),
}

impl FromStr for JoinToken {
    type Err = JoinTokenError;

    fn from_str(text: &str) -> Result<Self, JoinTokenError> {
        let text = trimmed(text);
        let rest = text.strip_prefix(PREFIX).and_then(|rest| rest.strip_prefix('.'));
        let mut parts = rest.ok_or(JoinTokenError::Prefix)?.splitn(3, '.');
        let mut part = || parts.next().filter(|part| !part.is_empty()).ok_or(JoinTokenError::Incomplete);
        let (secret, fingerprint, addresses) = (part()?, part()?, part()?);
        let (pins, addresses): (Vec<_>, Vec<_>) =
            addresses.split(',').partition(|address| address.ends_with(KeyPin::SUFFIX));
        let addresses = addresses.into_iter().map(str::parse).collect::<Result<_, _>>()?;
        let pins = pins.into_iter().map(KeyPin::parse).collect::<Result<_, _>>()?;
        let secret = decode(secret).map(TokenSecret).ok_or(JoinTokenError::Damaged { part: "secret" })?;
        let fingerprint = decode(fingerprint).ok_or(JoinTokenError::Damaged { part: "fingerprint" })?;
        Ok(Self { secret, fingerprint: Sha256Hash(fingerprint), addresses, pins })
    }
}

/// Editors add a byte order mark, and copying from a shell or from JSON adds quotes.
pub(crate) fn trimmed(text: &str) -> &str {
    text.trim_matches(|edge: char| edge.is_whitespace() || ['\u{feff}', '"', '\''].contains(&edge))
}

/// Decodes base64url without padding. Returns `None` unless it has exactly `N` bytes.
pub(crate) fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    BASE64URL_NOPAD.decode(text.as_bytes()).ok()?.try_into().ok()
}

impl fmt::Display for JoinToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pins = self.pins.iter().map(KeyPin::to_string);
        let addresses: Vec<_> = self.addresses.iter().map(NodeAddress::to_string).chain(pins).collect();
        let secret = BASE64URL_NOPAD.encode(&self.secret.0);
        let fingerprint = BASE64URL_NOPAD.encode(&self.fingerprint.0);
        write!(out, "{PREFIX}.{secret}.{fingerprint}.{}", addresses.join(","))
    }
}
