//! Authentication for the binary cache: the token is accepted as a bearer token or as a netrc password.

use data_encoding::BASE64;

pub(super) struct Token(pub(super) String);

impl Token {
    /// Whether the `Authorization` header carries the binary cache's access token.
    pub(super) fn admits(&self, presented: Option<&[u8]>) -> bool {
        let Some((scheme, rest)) = presented.and_then(split) else { return false };
        match scheme.to_ascii_lowercase().as_slice() {
            b"bearer" => self.matches(rest),
            b"basic" => BASE64.decode(rest).is_ok_and(|pair| {
                let password = pair.splitn(2, |byte| *byte == b':').nth(1);
                password.is_some_and(|password| self.matches(password))
            }),
            _ => false,
        }
    }

    /// Compares `presented` with the access token in constant time.
    fn matches(&self, presented: &[u8]) -> bool {
        let token = self.0.as_bytes();
        let differing = token.iter().zip(presented).fold(0, |differing, (a, b)| differing | (a ^ b));
        token.len() == presented.len() && differing == 0
    }
}

fn split(presented: &[u8]) -> Option<(&[u8], &[u8])> {
    let space = presented.iter().position(|byte| *byte == b' ')?;
    let (scheme, rest) = presented.split_at_checked(space)?;
    Some((scheme, rest.trim_ascii()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bearer_token_or_password_is_accepted() {
        let token = Token("secret".to_owned());
        let basic = |pair: &str| format!("Basic {}", BASE64.encode(pair.as_bytes()));
        for valid in
            ["Bearer secret".to_owned(), "bearer  secret".to_owned(), basic("any:secret"), basic(":secret")]
        {
            assert!(token.admits(Some(valid.as_bytes())), "{valid}");
        }
        for bad in ["", "secret", "Bearer", "Bearer secre", "Bearer secrets", "Digest secret", "Basic !"] {
            assert!(!token.admits(Some(bad.as_bytes())), "{bad}");
        }
        for bad in [basic("secret"), basic("secret:"), basic("secret:any")] {
            assert!(!token.admits(Some(bad.as_bytes())), "{bad}");
        }
        assert!(!token.admits(None));
    }
}
