//! The name of a user. It is stored inline, so that a principal stays `Copy`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const MAX_BYTES: usize = 32;

/// The name of a user: 1 to 32 lower-case letters, digits, `.`, `_` or `-`.
///
/// The bytes are padded with zeros, so names sort like strings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserName([u8; MAX_BYTES]);

/// The text is not a valid user name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a user name: expected 1 to {MAX_BYTES} lower-case letters, digits, `.`, `_` or `-`")]
pub struct UserNameError(String);

impl UserName {
    /// The built-in user. It always exists, is always an admin, and cannot be declared.
    pub const ADMIN: Self = Self(*b"admin\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0");

    pub fn as_str(&self) -> &str {
        let name = self.0.split(|byte| *byte == 0).next().unwrap_or_default();
        str::from_utf8(name).unwrap_or_default()
    }
}

impl FromStr for UserName {
    type Err = UserNameError;

    fn from_str(text: &str) -> Result<Self, UserNameError> {
        let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-');
        let mut bytes = [0; MAX_BYTES];
        match bytes.get_mut(..text.len()) {
            Some(start) if !text.is_empty() && text.bytes().all(allowed) => {
                start.copy_from_slice(text.as_bytes());
            }
            _ => return Err(UserNameError(text.to_owned())),
        }
        Ok(Self(bytes))
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

impl fmt::Debug for UserName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), out)
    }
}

impl Serialize for UserName {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for UserName {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
    }
}
