//! Texts that are safe in the configuration of a proxy. Each is checked whenever it is decoded.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

macro_rules! checked_text {
    ($(#[$comment:meta])* $name:ident, $check:expr) => {
        $(#[$comment])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        #[serde(try_from = "String")]
        #[schemars(inline)]
        pub struct $name(String);

        impl $name {
            /// The checked text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = &'static str;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                $check(&text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str(&self.0)
            }
        }
    };
}

checked_text!(
    /// A path such as `/api`, which also stands for everything below it.
    PathPrefix,
    path_prefix
);
checked_text!(
    /// A path with an optional query.
    RequestTarget,
    request_target
);
checked_text!(
    /// The name of a header, in any case.
    HeaderName,
    header_name
);
checked_text!(
    /// The value of a header, in printable ASCII.
    HeaderValue,
    header_value
);

impl PathPrefix {
    /// The path without a final slash, so that `/` is empty.
    pub fn trimmed(&self) -> &str {
        self.0.trim_end_matches('/')
    }
}

fn has_only(text: &str, symbols: &str) -> bool {
    (1..=200).contains(&text.len())
        && text.chars().all(|char| char.is_ascii_alphanumeric() || symbols.contains(char))
}

fn path_prefix(text: &str) -> Result<String, &'static str> {
    let path = text.trim_suffix('/');
    let is_plain = path.split('/').skip(1).all(|segment| !matches!(segment, "" | "." | ".."));
    if !(text.starts_with('/') && has_only(text, "/-._~@:+") && is_plain) {
        return Err(
            "expected a prefix such as `/api`, without a pattern: up to 200 letters, digits and `/-._~@:+`",
        );
    }
    Ok(if path.is_empty() { text } else { path }.to_owned())
}

fn request_target(text: &str) -> Result<String, &'static str> {
    (text.starts_with('/') && has_only(text, "/-._~@:+?&=,%")).then(|| text.to_owned()).ok_or(
        "expected a path such as `/api/authz/forward-auth`: up to 200 letters, digits and `/-._~@:+?&=,%`",
    )
}

fn header_name(text: &str) -> Result<String, &'static str> {
    const RESERVED: &str = "connection content-length cookie forwarded host keep-alive proxy-connection te trailer \
                            transfer-encoding upgrade x-forwarded-for x-forwarded-proto";
    let name = text.to_ascii_lowercase();
    if !has_only(text, "-") || text.starts_with('-') {
        Err("expected the name of a header: letters, digits and `-`")
    } else if RESERVED.split(' ').any(|reserved| reserved == name) {
        Err("the proxy manages this header; remove it")
    } else {
        Ok(name)
    }
}

fn header_value(text: &str) -> Result<String, &'static str> {
    let value = text.trim();
    (!value.is_empty() && value.bytes().all(|byte| matches!(byte, b' '..=b'~')))
        .then(|| value.to_owned())
        .ok_or("expected one line of printable ASCII")
}
