//! Parses durations and sizes with units in the configuration. For a plain number, the key's suffix (such as `_mib`)
//! gives the unit.

use blixard_model::definition::Unit;
use toml::{Table, Value};

fn unit_of(key: &str) -> Option<Unit> {
    let suffixes = [
        ("_bytes_per_s", Unit::Bytes),
        ("_ms", Unit::Milliseconds),
        ("_s", Unit::Seconds),
        ("_mib", Unit::Mebibytes),
    ];
    suffixes.into_iter().find(|(suffix, _)| key.ends_with(suffix)).map(|(_, unit)| unit)
}

fn expected(unit: Unit) -> &'static str {
    match unit {
        Unit::Milliseconds => {
            r#"a whole number of milliseconds, such as 1500, or a quoted duration, such as "1.5s""#
        }
        Unit::Seconds => r#"a whole number of seconds, such as 5400, or a quoted duration, such as "1h30m""#,
        Unit::Mebibytes => r#"a whole number of MiB, such as 102400, or a quoted size, such as "100GiB""#,
        Unit::Bytes => r#"a whole number of bytes, such as 50000000, or a quoted size, such as "50MB""#,
    }
}

/// Converts configuration values with units, such as `"2GiB"`, to plain numbers, or returns the first invalid key and
/// the reason. Nested tables such as `node.labels` are skipped, because the user chooses their keys.
pub(super) fn resolve(config: &mut Table) -> Result<(), (String, String)> {
    for (name, table) in config.iter_mut() {
        for (key, value) in table.as_table_mut().into_iter().flatten() {
            let (Some(unit), Some(text)) = (unit_of(key), value.as_str()) else { continue };
            let invalid =
                || (format!("{name}.{key}"), format!("invalid value {text:?}: expected {}", expected(unit)));
            let number = unit.parse(text).and_then(|number| i64::try_from(number).ok());
            *value = Value::Integer(number.ok_or_else(invalid)?);
        }
    }
    Ok(())
}

/// A hint for a syntax error in the value of a key with a unit, as in `disk_mib = 100G`.
pub(super) fn hint(text: &str, error: &toml::de::Error) -> Option<String> {
    let line = text.get(..error.span()?.start)?.rsplit('\n').next()?;
    let unit = unit_of(line.split_once('=')?.0.trim())?;
    Some(format!("\nhint: write {}", expected(unit)))
}
