//! Parses the numbers of a policy. The errors name the valid values instead of Rust types.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use blixard_model::definition::Unit;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Maximum rate and burst of a rate limit.
const RATE_MAX: u32 = 1_000_000;

fn expected<E: Error>(what: &str, found: &Value) -> E {
    E::custom(format!("expected {what}, got {found}"))
}

/// A bare number of this unit, or a text that names its own.
fn amount(value: &Value, unit: Unit) -> Option<u64> {
    value.as_u64().or_else(|| unit.parse(value.as_str()?))
}

pub(super) fn count<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let value = Option::<Value>::deserialize(from)?;
    value.map(|value| value.as_u64().ok_or_else(|| expected("a whole number, 0 or more", &value))).transpose()
}

pub(super) fn mebibytes<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let size = |value: Value| {
        let size = amount(&value, Unit::Mebibytes);
        size.ok_or_else(|| expected(r#"a whole number of MiB, or a size such as "4GiB""#, &value))
    };
    Option::<Value>::deserialize(from)?.map(size).transpose()
}

pub(super) fn token_lifetime<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let duration = |value: Value| {
        let ms = amount(&value, Unit::Milliseconds);
        ms.filter(|ms| *ms <= super::API_TOKEN_TTL_MAX_MS).ok_or_else(|| {
            expected(r#"at most 5 years, in milliseconds or as a duration such as "365d""#, &value)
        })
    };
    Option::<Value>::deserialize(from)?.map(duration).transpose()
}

pub(crate) fn poll_interval<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let value = Value::deserialize(from)?;
    let ms = amount(&value, Unit::Milliseconds);
    ms.filter(|ms| (1000..=super::DAY_MS).contains(ms)).ok_or_else(|| {
        expected(r#"1 second to 1 day, in milliseconds or as a duration such as "5m""#, &value)
    })
}

pub(crate) fn repository_size<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let value = Value::deserialize(from)?;
    let mib = amount(&value, Unit::Mebibytes);
    mib.filter(|mib| (1..=2048).contains(mib))
        .ok_or_else(|| expected(r#"1 to 2048 MiB, as a number or a size such as "1GiB""#, &value))
}

pub(super) fn rate<'de, D: Deserializer<'de>>(from: D) -> Result<NonZeroU32, D::Error> {
    let value = Value::deserialize(from)?;
    let rate = value.as_u64().and_then(|rate| u32::try_from(rate).ok()).filter(|rate| *rate <= RATE_MAX);
    rate.and_then(NonZeroU32::new).ok_or_else(|| expected(&format!("a number from 1 to {RATE_MAX}"), &value))
}

pub(super) fn ports<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeSet<u16>, D::Error> {
    let port = |value: &Value| {
        let port = value.as_u64().and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0);
        port.ok_or_else(|| expected("a port number from 1 to 65535", value))
    };
    Vec::<Value>::deserialize(from)?.iter().map(port).collect()
}
