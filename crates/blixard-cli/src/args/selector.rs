//! Label selectors: `app=db`, `app!=db`, `app` and `!app`, joined by commas.

use std::collections::BTreeMap;
use std::str::FromStr;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct SelectorArg {
    /// Filter by labels: `KEY=VALUE`, `KEY!=VALUE`, `KEY` or `!KEY`. Join several with commas; all must match.
    #[arg(short = 'l', long, value_name = "SELECTOR", value_delimiter = ',')]
    pub(crate) selector: Vec<Selector>,
}

/// One condition of a label selector, such as `app=db`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selector {
    key: String,
    /// The label value to match. `None` matches any value.
    value: Option<String>,
    negated: bool,
}

impl Selector {
    pub(crate) fn all_match(selectors: &[Self], labels: &BTreeMap<String, String>) -> bool {
        selectors.iter().all(|Self { key, value, negated }| {
            let found =
                labels.get(key).is_some_and(|actual| value.as_ref().is_none_or(|value| value == actual));
            found != *negated
        })
    }
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (key, value, negated) = match text.split_once('=') {
            Some((key, value)) => match key.strip_suffix('!') {
                Some(key) => (key, Some(value), true),
                None => (key, Some(value.strip_prefix('=').unwrap_or(value)), false),
            },
            None => text.strip_prefix('!').map_or((text, None, false), |key| (key, None, true)),
        };
        let key = key.trim();
        if key.is_empty() || key.contains(['!', ' ']) {
            return Err("expected KEY=VALUE, KEY!=VALUE, KEY or !KEY");
        }
        Ok(Self { key: key.to_owned(), value: value.map(|value| value.trim().to_owned()), negated })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_like_kubectl() {
        let labels = BTreeMap::from([("app".to_owned(), "db".to_owned())]);
        let matches = |text: &str| Selector::all_match(&[text.parse().unwrap()], &labels);
        for text in ["app=db", "app==db", "app = db", "app", "app!=web", "zone!=a", "!zone"] {
            assert!(matches(text), "{text}");
        }
        for text in ["app=web", "app=", "app!=db", "zone", "!app"] {
            assert!(!matches(text), "{text}");
        }
    }

    #[test]
    fn selector_without_valid_key_is_rejected() {
        for text in ["", "=db", "!", "!=db", "!app=db", "app in (db)"] {
            assert!(text.parse::<Selector>().is_err(), "{text}");
        }
    }
}
