//! Durations and sizes with units. The suffix of a key names the unit of its plain number.

use std::time::Duration;

use bytesize::ByteSize;
use toml::{Table, Value};

#[derive(Debug, Clone, Copy)]
enum Unit {
    Milliseconds,
    Seconds,
    Mebibytes,
    BytesPerSecond,
}

impl Unit {
    fn of(key: &str) -> Option<Self> {
        let suffixes = [
            ("_bytes_per_s", Self::BytesPerSecond),
            ("_ms", Self::Milliseconds),
            ("_s", Self::Seconds),
            ("_mib", Self::Mebibytes),
        ];
        suffixes.into_iter().find(|(suffix, _)| key.ends_with(suffix)).map(|(_, unit)| unit)
    }

    fn expected(self) -> &'static str {
        match self {
            Self::Milliseconds => {
                r#"a whole number of milliseconds, such as 1500, or a quoted duration, such as "1.5s""#
            }
            Self::Seconds => {
                r#"a whole number of seconds, such as 5400, or a quoted duration, such as "1h30m""#
            }
            Self::Mebibytes => r#"a whole number of MiB, such as 102400, or a quoted size, such as "100GiB""#,
            Self::BytesPerSecond => {
                r#"a whole number of bytes, such as 50000000, or a quoted size, such as "50MB""#
            }
        }
    }

    /// Converts to this unit. It rounds up, so that a small limit never becomes 0.
    fn parse(self, text: &str) -> Option<i64> {
        // Without a unit, "2048" would be read as bytes.
        let text = Some(text.trim()).filter(|text| text.ends_with(char::is_alphabetic))?;
        let duration =
            |unit: Duration| Some(humantime::parse_duration(text).ok()?.as_nanos().div_ceil(unit.as_nanos()));
        let size = |unit: u64| Some(u128::from(text.parse::<ByteSize>().ok()?.as_u64().div_ceil(unit)));
        let number = match self {
            Self::Milliseconds => duration(Duration::from_millis(1)),
            Self::Seconds => duration(Duration::from_secs(1)),
            Self::Mebibytes => size(1 << 20),
            Self::BytesPerSecond => size(1),
        };
        number?.try_into().ok()
    }
}

/// Replaces strings with units by numbers, or returns the first invalid key and the reason. Nested tables such as
/// `node.labels` are skipped, because the user chooses their keys.
pub(super) fn resolve(config: &mut Table) -> Result<(), (String, String)> {
    for (name, table) in config.iter_mut() {
        for (key, value) in table.as_table_mut().into_iter().flatten() {
            let (Some(unit), Some(text)) = (Unit::of(key), value.as_str()) else { continue };
            let invalid =
                || (format!("{name}.{key}"), format!("invalid value {text:?}: expected {}", unit.expected()));
            *value = Value::Integer(unit.parse(text).ok_or_else(invalid)?);
        }
    }
    Ok(())
}

/// A hint for a syntax error in the value of a key with a unit, as in `disk_mib = 100G`.
pub(super) fn hint(text: &str, error: &toml::de::Error) -> Option<String> {
    let line = text.get(..error.span()?.start)?.rsplit('\n').next()?;
    let unit = Unit::of(line.split_once('=')?.0.trim())?;
    Some(format!("\nhint: write {}", unit.expected()))
}
