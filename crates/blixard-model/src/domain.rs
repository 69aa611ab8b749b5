//! The domain names that the ingress serves.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

const NAME_MAX: usize = 253;
const LABEL_MAX: usize = 63;

/// A host name such as `wiki.example.org`, or a wildcard such as `*.example.org`.
///
/// Its text has only lower-case ASCII letters, digits, `-`, `.` and a leading `*`, so it is safe in any configuration
/// file. Parsing converts upper-case and international names to that form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Domain(String);

/// A string that is not a valid [`Domain`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid domain: {problem}")]
pub struct DomainError {
    text: String,
    problem: &'static str,
}

impl Domain {
    /// The name in ASCII.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the name begins with `*.`.
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// The wildcard that matches this name. As in a certificate, `*` stands for exactly one label.
    #[must_use]
    pub fn wildcard(&self) -> Self {
        Self(format!("*.{}", self.0.split_once('.').unwrap_or_default().1))
    }

    /// Whether `other` is this name, or is at any depth below this wildcard.
    pub fn contains(&self, other: &Self) -> bool {
        self.0.strip_prefix('*').map_or(self == other, |suffix| other.0.ends_with(suffix))
    }
}

impl FromStr for Domain {
    type Err = DomainError;

    fn from_str(text: &str) -> Result<Self, DomainError> {
        let invalid = |problem| DomainError { text: text.chars().take(NAME_MAX).collect(), problem };
        if text.contains(['/', ':']) {
            return Err(invalid("write only the name, without a scheme, a port or a path"));
        }
        let (star, name) = text.strip_prefix("*.").map_or(("", text), |name| ("*.", name));
        let too_long = || invalid("it has more than 253 characters");
        // A stored name is ASCII, so it opens with any version of the Unicode tables.
        let name = match name.len() {
            _ if name.is_ascii() => name.to_ascii_lowercase(),
            length if length > 4 * NAME_MAX => return Err(too_long()),
            _ => {
                idna::domain_to_ascii(name).map_err(|_| invalid("it is not an international domain name"))?
            }
        };
        let name = format!("{star}{}", name.trim_suffix('.'));
        let is_label = |label: &str| {
            (1..=LABEL_MAX).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
                && label.trim_matches('-') == label
        };
        if name.len() > NAME_MAX {
            return Err(too_long());
        }
        if !name.split('.').skip(usize::from(!star.is_empty())).all(is_label) {
            return Err(invalid(
                "each part has 1 to 63 letters, digits or inner `-`, and only the first may be `*`",
            ));
        }
        match name.rsplit_once('.') {
            None => Err(invalid("it needs a dot, as in wiki.example.org")),
            Some((_, last)) if last.bytes().all(|byte| byte.is_ascii_digit()) => {
                Err(invalid("write a name, not an IP address"))
            }
            Some(_) => Ok(Self(name)),
        }
    }
}

impl TryFrom<String> for Domain {
    type Error = DomainError;

    fn try_from(text: String) -> Result<Self, DomainError> {
        text.parse()
    }
}

impl From<Domain> for String {
    fn from(domain: Domain) -> Self {
        domain.0
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl JsonSchema for Domain {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Domain".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(text: &str) -> Domain {
        text.parse().unwrap()
    }

    #[test]
    fn names_are_normalised() {
        for (written, stored) in [
            ("Wiki.Example.ORG.", "wiki.example.org"),
            ("B\u{fc}cher.example", "xn--bcher-kva.example"),
            ("*.M\u{dc}NCHEN.example", "*.xn--mnchen-3ya.example"),
            ("*.test", "*.test"),
        ] {
            assert_eq!((domain(written).as_str(), domain(stored).as_str()), (stored, stored));
        }
    }

    #[test]
    fn anything_else_is_refused() {
        let (label, name) = (format!("{}.org", "a".repeat(64)), "ab.".repeat(90) + "org");
        let names = "wiki * *. *.*.org a.*.org *a.org a..org -a.org a-.org a_b.org 192.0.2.1 https://a.org a.org:80 a.org.. \
                     a#.org \u{ff0a}.org a\u{a0}b.org";
        for text in names.split(' ').chain(["", "a b.org", "a.org\n", &label, &name]) {
            assert!(text.parse::<Domain>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn wildcard_contains_whole_labels_below_it() {
        let shop = domain("*.shop.org");
        for (other, expected) in [
            ("a.shop.org", true),
            ("*.a.shop.org", true),
            ("*.shop.org", true),
            ("shop.org", false),
            ("a.myshop.org", false),
        ] {
            assert_eq!(shop.contains(&domain(other)), expected, "{other}");
        }
        assert!(!domain("shop.org").contains(&domain("a.shop.org")));
        assert_eq!((domain("a.shop.org").wildcard(), shop.wildcard()), (shop.clone(), shop));
    }
}
