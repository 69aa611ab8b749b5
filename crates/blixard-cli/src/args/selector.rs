//! Label selectors: `app=db`, `app!=db`, `app` and `!app`, joined by commas.
//!
//! A label may be any text, so a key or value can be written as a JSON string.

use std::collections::BTreeMap;
use std::str::FromStr;

use clap::Args;

use crate::output::list;

#[derive(Debug, Args)]
pub(crate) struct SelectorArg {
    /// Filter by labels: `KEY=VALUE`, `KEY!=VALUE`, `KEY` or `!KEY`. Join several with commas; all must match.
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Vec<Selector>,
}

const SYNTAX: &str = r#"expected KEY=VALUE, KEY!=VALUE, KEY or !KEY; write an unusual key or value as a JSON string: "a key"="a,b""#;

/// The conditions of one `--selector`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selector(Vec<Condition>);

/// One condition of a label selector, such as `app=db`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    key: String,
    /// The label value to match. `None` matches any value.
    value: Option<String>,
    negated: bool,
}

impl Selector {
    pub(crate) fn all_match(selectors: &[Self], labels: &BTreeMap<String, String>) -> bool {
        selectors.iter().flat_map(|selector| &selector.0).all(|Condition { key, value, negated }| {
            let found =
                labels.get(key).is_some_and(|actual| value.as_ref().is_none_or(|value| value == actual));
            found != *negated
        })
    }
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(mut text: &str) -> Result<Self, Self::Err> {
        let mut conditions = Vec::new();
        loop {
            conditions.push(condition(&mut text).ok_or(SYNTAX)?);
            if text.is_empty() {
                return Ok(Self(conditions));
            }
            text = text.strip_prefix(',').ok_or(SYNTAX)?;
        }
    }
}

/// Removes one condition from the start of `text`.
fn condition(text: &mut &str) -> Option<Condition> {
    let is_absent = skip(text, "!");
    let (key, is_quoted) = word(text, &[',', '=', '!']);
    if !is_quoted && (key.is_empty() || key.contains(' ')) {
        return None;
    }
    let differs = skip(text, "!=");
    let value = (differs || skip(text, "==") || skip(text, "=")).then(|| word(text, &[',']).0);
    (!is_absent || value.is_none()).then_some(Condition { key, value, negated: is_absent || differs })
}

fn skip(text: &mut &str, prefix: &str) -> bool {
    text.strip_prefix(prefix).inspect(|rest| *text = rest).is_some()
}

/// Removes a JSON string from the start of `text`, or else everything before one of `ends`. Returns it, and whether it
/// was quoted.
fn word(text: &mut &str, ends: &[char]) -> (String, bool) {
    let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
    if let Some(Ok(quoted)) = strings.next() {
        let rest = text.split_at(strings.byte_offset()).1.trim_start();
        if rest.is_empty() || rest.starts_with(ends) {
            *text = rest;
            return (quoted, true);
        }
    }
    let (plain, rest) = text.split_at(text.find(ends).unwrap_or(text.len()));
    *text = rest;
    (plain.trim().to_owned(), false)
}

/// Formats a label as the selector that matches it.
fn of_label(key: &str, value: &str) -> String {
    let quoted = |text: &str, is_special: bool| {
        let is_plain = text.trim() == text && !text.contains([',', '"']) && !text.contains(char::is_control);
        if is_plain && !is_special { text.to_owned() } else { serde_json::Value::from(text).to_string() }
    };
    format!(
        "{}={}",
        quoted(key, key.is_empty() || key.contains([' ', '=', '!'])),
        quoted(value, value.starts_with('='))
    )
}

/// Formats the user's labels as a selector would match them: `app=db,zone=a`.
pub(crate) fn label_list(labels: &BTreeMap<String, String>, is_internal: fn(&str) -> bool) -> String {
    let shown = labels.iter().filter(|(key, _)| !is_internal(key));
    let pairs: Vec<String> = shown.map(|(key, value)| of_label(key, value)).collect();
    list(&pairs, ",")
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

    #[test]
    fn every_label_is_selected_by_its_printed_form() {
        let texts = ["", "plain", "Team Name", "a,b", "=", "!x", " x", "\"q\"", "a\\b", "line\n\u{1b}", "é"];
        for (key, value) in texts.into_iter().flat_map(|key| texts.map(|value| (key, value))) {
            let selector = [format!("{},!other", of_label(key, value)).parse().unwrap()];
            let matches =
                |value: &str| Selector::all_match(&selector, &[(key.to_owned(), value.to_owned())].into());
            assert!(matches(value) && !matches("different"), "{}", of_label(key, value));
        }
        assert_eq!([of_label("app", "db"), of_label("Team Name", "a,b")], ["app=db", r#""Team Name"="a,b""#]);
    }
}
