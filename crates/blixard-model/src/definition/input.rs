//! Reads the values of a definition. An error names the key, the value and the rule.

use std::fmt::{self, Display};
use std::ops::RangeInclusive;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::SPEC_SCHEMA;

/// Why a spec is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", crate::text::one_line(.key))]
pub struct SpecError {
    /// The dotted path of the key, such as `health.checks[0].address`, or `spec` for the whole spec.
    pub key: String,
    /// What is wrong with the value of the spec key.
    pub problem: SpecProblem,
}

/// What is wrong with a value in a VM's spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecProblem {
    /// The schema version is not supported.
    #[error("schema {found} is not supported, this version reads schema {SPEC_SCHEMA}")]
    Schema {
        /// The unsupported value of the spec's `schema` key.
        found: String,
    },
    /// The spec has a value of the wrong type, or a missing or unknown key. Holds serde's message.
    #[error("{}", crate::text::one_line(.0))]
    Shape(String),
    /// A number in the spec is outside its allowed range.
    #[error("{value} is out of range, expected {low} to {high}")]
    Range {
        /// The number that is out of range.
        value: u64,
        /// The smallest allowed value.
        low: u64,
        /// The largest allowed value.
        high: u64,
    },
    /// A value in the spec violates a validation rule.
    #[error("{value:?} is not allowed: {rule}")]
    Rule {
        /// The rejected value of the spec key.
        value: String,
        /// The requirement that the spec value fails, as shown to the user.
        rule: &'static str,
    },
    /// A value that must be unique within the spec is repeated.
    #[error("{value:?} is used twice")]
    Duplicate {
        /// The rejected value of the spec key.
        value: String,
    },
}

/// Deserializes a written spec, or some of its keys.
pub(crate) fn read<T: serde::de::DeserializeOwned>(json: &Value) -> Result<T, SpecError> {
    serde_path_to_error::deserialize(json).map_err(|error| {
        let key = error.path().to_string();
        let key = if key == "." { "spec".to_owned() } else { key };
        SpecError { key, problem: SpecProblem::Shape(error.into_inner().to_string()) }
    })
}

pub(super) fn is_file_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=255).contains(&text.len()) && text.bytes().all(plain) && !text.starts_with('.')
}

/// Fails unless the JSON is an object of a supported schema version.
pub(crate) fn check_schema(json: &Value) -> Result<(), SpecError> {
    let Some(object) = json.as_object() else {
        let problem = SpecProblem::Shape(format!("expected an attribute set, got {}", kind_of(json)));
        return Err(SpecError { key: "spec".to_owned(), problem });
    };
    match object.get("schema") {
        Some(schema) if schema.as_u64() != Some(u64::from(SPEC_SCHEMA)) => Err(SpecError {
            key: "schema".to_owned(),
            problem: SpecProblem::Schema { found: schema.to_string() },
        }),
        _ => Ok(()),
    }
}

fn kind_of(json: &Value) -> &'static str {
    match json {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an attribute set",
    }
}

pub(crate) fn range(key: &str, value: u64, allowed: RangeInclusive<u64>) -> Result<(), SpecError> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let (low, high) = allowed.into_inner();
    Err(SpecError { key: key.to_owned(), problem: SpecProblem::Range { value, low, high } })
}

/// Fails, because the value of a key breaks a rule.
pub(crate) fn rule_broken(key: String, value: &dyn Display, rule: &'static str) -> Result<(), SpecError> {
    Err(SpecError { key, problem: SpecProblem::Rule { value: value.to_string(), rule } })
}

/// Fails, because the value of a key is used twice.
pub(crate) fn duplicate(key: String, value: &dyn Display) -> Result<(), SpecError> {
    Err(SpecError { key, problem: SpecProblem::Duplicate { value: value.to_string() } })
}

/// Its error names the valid range instead of a Rust type.
#[derive(Deserialize)]
pub(super) struct PortNumber(#[serde(deserialize_with = "port_number")] pub(super) u16);

struct PortVisitor;

impl Visitor<'_> for PortVisitor {
    type Value = u16;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a port number from 1 to 65535")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u16, E> {
        let port = u16::try_from(number).ok().filter(|port| *port != 0);
        port.ok_or_else(|| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<u16, E> {
        let number = number.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))?;
        self.visit_u64(number)
    }
}

/// Reads a port number.
pub(crate) fn port_number<'de, D: Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
    from.deserialize_u16(PortVisitor)
}

/// Reads a port number or null.
pub(crate) fn optional_port_number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u16>, D::Error> {
    Ok(Option::<PortNumber>::deserialize(from)?.map(|port| port.0))
}
