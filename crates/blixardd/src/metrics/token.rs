//! The token that protects the metrics.

use std::str::FromStr;

use blixard_model::Sha256Hash;
use data_encoding::BASE64;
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
    /// Whether an `Authorization` header carries this token, as a bearer token or as the password of any user. NixOS's
    /// Prometheus module supports only a password for service discovery.
    pub(crate) fn admits(&self, header: &[u8]) -> bool {
        let Some((scheme, credentials)) = split_once(header, b' ') else { return false };
        match scheme.to_ascii_lowercase().as_slice() {
            b"bearer" => self.is(credentials),
            b"basic" => BASE64
                .decode(credentials.trim_ascii())
                .is_ok_and(|pair| split_once(&pair, b':').is_some_and(|(_, password)| self.is(password))),
            _ => false,
        }
    }

    fn is(&self, token: &[u8]) -> bool {
        Sha256Hash::of(trim(token)).0.ct_eq(&self.0.0).into()
    }
}

fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let mut parts = bytes.splitn(2, |byte| *byte == separator);
    parts.next().zip(parts.next())
}

/// Removes whitespace and a byte order mark. A scraper that reads the same file may send the mark.
fn trim(token: &[u8]) -> &[u8] {
    token.trim_prefix("\u{feff}".as_bytes()).trim_ascii()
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
    fn token_is_accepted_as_password() {
        let token: Token = "s3:cret".parse().unwrap();
        let admits =
            |pair: &str| token.admits(format!("Basic {}", BASE64.encode(pair.as_bytes())).as_bytes());
        assert_eq!(["any:s3:cret", ":s3:cret\n"].map(admits), [true; 2]);
        assert_eq!(["s3:cret", "s3:cret:", "any:", ""].map(admits), [false; 4]);
        assert!(!token.admits(b"Basic s3:cret"));
    }

    #[test]
    fn unusable_token_is_rejected() {
        assert_eq!("\u{feff}\r\n".parse::<Token>().err(), Some(TokenError::Empty));
        assert_eq!("one\ntwo\n".parse::<Token>().err(), Some(TokenError::Characters));
    }
}
