//! The bearer token that protects the metrics.

use std::str::FromStr;

use blixard_types::Sha256Hash;
use subtle::ConstantTimeEq as _;

/// The hash of the token. Comparing hashes also hides the token's length.
pub struct Token(Sha256Hash);

/// Why a file does not hold a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the file is empty; write a token to it, such as the output of `openssl rand -hex 32`")]
    Empty,
    #[error("the token must be one line of printable ASCII characters without spaces")]
    Characters,
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(file: &str) -> Result<Self, TokenError> {
        match trim(file.as_bytes()) {
            [] => Err(TokenError::Empty),
            token if token.iter().all(u8::is_ascii_graphic) => Ok(Self(Sha256Hash::of(token))),
            _ => Err(TokenError::Characters),
        }
    }
}

impl Token {
    /// Whether an `Authorization` header carries this token.
    pub(crate) fn admits(&self, header: &[u8]) -> bool {
        const SCHEME: &[u8] = b"Bearer ";
        header.split_at_checked(SCHEME.len()).is_some_and(|(scheme, token)| {
            scheme.eq_ignore_ascii_case(SCHEME) && Sha256Hash::of(trim(token)).0.ct_eq(&self.0.0).into()
        })
    }
}

/// Removes whitespace and a byte order mark. A scraper that reads the same file may send the mark.
fn trim(token: &[u8]) -> &[u8] {
    token.strip_prefix("\u{feff}".as_bytes()).unwrap_or(token).trim_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ending_and_byte_order_mark_are_ignored() {
        for file in ["s3cret", "s3cret\n", "\u{feff}s3cret\r\n"] {
            assert!(file.parse::<Token>().unwrap().admits(b"bearer s3cret"), "{file:?}");
        }
    }

    #[test]
    fn unusable_token_is_rejected() {
        assert_eq!("\u{feff}\r\n".parse::<Token>().err(), Some(TokenError::Empty));
        assert_eq!("one\ntwo\n".parse::<Token>().err(), Some(TokenError::Characters));
    }
}
