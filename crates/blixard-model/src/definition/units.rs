//! Durations and sizes with units, such as `"1h30m"` and `"4GiB"`.
//!
//! The suffix of a key names the unit of its plain number. A string is converted to that number when it is read, so the
//! canonical JSON and the digest of a spec do not depend on the spelling.

use std::fmt;
use std::time::Duration;

use bytesize::ByteSize;
use schemars::Schema;
use serde::Deserializer;
use serde::de::{Error, Unexpected, Visitor};
use serde_json::{Map, Value, json};

/// The unit of a plain number in a spec or in `blixardd.toml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the name of a unit")]
pub enum Unit {
    Milliseconds,
    Seconds,
    Mebibytes,
    Bytes,
}

impl Unit {
    /// Parses a duration or size, such as `4GiB`, into a number of this unit. It rounds up, so that a small limit never
    /// becomes 0.
    pub fn parse(self, text: &str) -> Option<u64> {
        // Require a unit in the string, because "2048" alone would be read as bytes.
        let text = Some(text.trim()).filter(|text| text.ends_with(char::is_alphabetic))?;
        let duration = |unit: Duration| {
            crate::time::parse_duration(text).ok()?.as_nanos().div_ceil(unit.as_nanos()).try_into().ok()
        };
        let size = |unit: u64| Some(text.parse::<ByteSize>().ok()?.as_u64().div_ceil(unit));
        match self {
            Self::Milliseconds => duration(Duration::from_millis(1)),
            Self::Seconds => duration(Duration::from_secs(1)),
            Self::Mebibytes => size(1 << 20),
            Self::Bytes => size(1),
        }
    }
}

/// The values that a duration or size setting accepts: a plain number, or a string with a unit.
struct Quantity {
    unit: Unit,
    /// The schema's description of the plain number form of the setting.
    number: &'static str,
    /// The schema's description of the string form of the setting. The NixOS guest module uses it as the name of the
    /// option's type.
    text: &'static str,
}

const DURATION: Quantity = Quantity {
    unit: Unit::Milliseconds,
    number: "whole number of milliseconds",
    text: r#"duration such as "90s""#,
};
const SIZE: Quantity =
    Quantity { unit: Unit::Mebibytes, number: "whole number of MiB", text: r#"size such as "4GiB""# };

impl Visitor<'_> for Quantity {
    type Value = u64;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "a {}, or a {}", self.number, self.text)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<u64, E> {
        number.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        self.unit.parse(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

impl Quantity {
    /// Turns the JSON schema of an integer setting into a choice between that integer and a string.
    fn allow_string(&self, schema: &mut Schema) {
        let keys = ["type", "format", "minimum", "maximum"].into_iter();
        let number: Map<String, Value> =
            keys.filter_map(|key| Some((key.to_owned(), schema.remove(key)?))).collect();
        // The schema's pattern checks only the outline of the string: a number first and a unit last.
        let text = json!({ "type": "string", "title": self.text, "pattern": "^[0-9].*[A-Za-z]$" });
        schema.insert("anyOf".to_owned(), json!([number, text]));
    }
}

/// Reads a duration, with or without a unit.
pub(super) fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    from.deserialize_any(DURATION)
}

/// The type of `health.restartAfterMs` and `update.minHealthyMs`, which may also be null.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
#[schemars(inline, description = "")]
pub(super) struct RestartAfter(
    #[serde(deserialize_with = "milliseconds")]
    #[schemars(range(max = 86_400_000), transform = or_duration)]
    u64,
);

/// Reads a duration or null.
pub(super) fn optional_milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let duration: Option<RestartAfter> = serde::Deserialize::deserialize(from)?;
    Ok(duration.map(|duration| duration.0))
}

/// Reads a size, with or without a unit.
pub(super) fn mebibytes<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    from.deserialize_any(SIZE)
}

/// Lets an integer's schema accept a duration with a unit.
pub(super) fn or_duration(schema: &mut Schema) {
    DURATION.allow_string(schema);
}

/// Lets an integer's schema accept a size with a unit.
pub(super) fn or_size(schema: &mut Schema) {
    SIZE.allow_string(schema);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Definition;

    fn spec(memory: &Value, stop_timeout: &Value) -> Result<Definition, String> {
        let resources = json!({ "vcpus": 1, "memoryMib": memory });
        let json = json!({ "schema": 1, "resources": resources, "stopTimeoutMs": stop_timeout });
        crate::legacy::read(&json).map_err(|error| error.to_string())
    }

    #[test]
    fn strings_and_numbers_give_the_same_canonical_json() {
        let canonical = |json: Value| crate::legacy::read(&json).unwrap().to_legacy().to_json();
        let strings = canonical(json!({
            "schema": 1,
            "resources": { "vcpus": 1, "memoryMib": "1.5GiB", "overheadMib": "128 MiB" },
            "stopTimeoutMs": "90s",
            "health": { "activeForMs": "0s", "deadlineMs": "1h30m" },
            "restart": { "delayMs": "1.5s", "withinMs": "1d" },
            "volumes": [{ "name": "data", "image": "data.img", "sizeMib": "1TiB" }],
        }));
        let numbers = canonical(json!({
            "schema": 1,
            "resources": { "vcpus": 1, "memoryMib": 1536, "overheadMib": 128 },
            "stopTimeoutMs": 90_000,
            "health": { "activeForMs": 0, "deadlineMs": 5_400_000 },
            "restart": { "delayMs": 1500, "withinMs": 86_400_000 },
            "volumes": [{ "name": "data", "image": "data.img", "sizeMib": 1_048_576 }],
        }));
        assert_eq!(strings, numbers);
        assert!(strings.contains(r#""stopTimeoutMs":90000,"#), "{strings}");
    }

    #[test]
    fn conversion_rounds_up() {
        assert_eq!(Unit::Milliseconds.parse("1us"), Some(1));
        assert_eq!(Unit::Mebibytes.parse("1GB"), Some(954));
    }

    #[test]
    fn invalid_size_is_reported_with_key_and_example() {
        for size in [json!("2048"), json!("1h"), json!("-1GiB"), json!(""), json!(-1), json!(1.5)] {
            let error = spec(&size, &json!(0)).unwrap_err();
            assert!(error.starts_with("resources.memoryMib: invalid "), "{error}");
            assert!(
                error.ends_with(r#"expected a whole number of MiB, or a size such as "4GiB""#),
                "{error}"
            );
        }
    }

    #[test]
    fn invalid_duration_is_reported_with_key_and_example() {
        insta::assert_snapshot!(spec(&json!(16), &json!("4GiB")).unwrap_err(), @r#"stopTimeoutMs: invalid value: string "4GiB", expected a whole number of milliseconds, or a duration such as "90s""#);
    }

    #[test]
    fn limits_apply_to_strings() {
        insta::assert_snapshot!(spec(&json!(16), &json!("2h")).unwrap_err(), @"stopTimeoutMs: 7200000 is out of range, expected 0 to 3600000");
        assert!(spec(&json!("99999999999999999999EiB"), &json!(0)).unwrap_err().contains("out of range"));
    }

    #[test]
    fn overflowing_duration_is_rejected() {
        for text in ["18446744073709551615s 1000ms", "1844674407 3709551615s 1000ms", "9999999999y"] {
            assert_eq!(Unit::Milliseconds.parse(text), None, "{text}");
        }
    }
}
