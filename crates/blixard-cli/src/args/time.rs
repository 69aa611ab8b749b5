//! Parses durations and times in flags.

use std::time::{Duration, UNIX_EPOCH};

pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    match blixard_model::time::parse_duration(text.trim_prefix('+')) {
        // Reject durations below 1 ms: the daemon takes milliseconds, and zero often means "no limit" or "do not wait".
        Ok(duration) if duration.as_millis() == 0 => Err("the duration must be at least 1ms".to_owned()),
        Ok(duration) => Ok(duration),
        Err(humantime::DurationError::NumberOverflow) => Err("the duration is too long".to_owned()),
        Err(_) => Err("expected a duration with a unit, such as 90s, 10m, 1h30m or 7d".to_owned()),
    }
}

/// The value of `--since`: a time in the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Since {
    Ago(Duration),
    /// An absolute time, as the duration since the Unix epoch.
    At(Duration),
}

impl Since {
    /// Converts this time to milliseconds since the Unix epoch.
    pub(crate) fn at_ms(self, now_ms: u64) -> u64 {
        let time = match self {
            Self::Ago(ago) => Duration::from_millis(now_ms).saturating_sub(ago),
            Self::At(time) => time,
        };
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
    }
}

pub(crate) fn parse_since(text: &str) -> Result<Since, String> {
    if let Ok(time) = humantime::parse_rfc3339_weak(text) {
        return Ok(Since::At(time.duration_since(UNIX_EPOCH).unwrap_or_default()));
    }
    let expected = "expected a duration such as 1h30m, or a UTC time such as 2026-01-31T12:00:00Z";
    parse_duration(text).map(Since::Ago).map_err(|_| expected.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_duration_forms_are_accepted() {
        let simple = [("90s", 90), ("+10m", 600), ("2h", 7200), ("1d", 86_400)];
        let compound = [("1h30m", 5400), ("1m 30s", 90), ("1.5h", 5400), ("30min", 1800), ("1w", 604_800)];
        for (text, seconds) in simple.into_iter().chain(compound) {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in
            ["", "10", "m", "-1m", "0", "0s", "5ns", "99999999999999999d", "18446744073709551615s 1000ms"]
        {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
