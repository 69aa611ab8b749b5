//! Parses durations in flags.

use std::time::Duration;

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    // Reject huge numbers first, because humantime 2.4 panics if the parts of a duration add up to exactly 2^64
    // seconds.
    let is_huge = |number: &str| number.matches(char::is_numeric).count() > 10;
    if text.len() > 64 || text.split(char::is_alphabetic).any(is_huge) {
        return Err("the duration is too long".to_owned());
    }
    match humantime::parse_duration(text.strip_prefix('+').unwrap_or(text)) {
        // Reject durations below 1 ms: the daemon takes milliseconds, and zero often means "no limit" or "do not wait".
        Ok(duration) if duration.as_millis() == 0 => Err("the duration must be at least 1ms".to_owned()),
        Ok(duration) => Ok(duration),
        Err(humantime::DurationError::NumberOverflow) => Err("the duration is too long".to_owned()),
        Err(_) => Err("expected a duration with a unit, such as 90s, 10m, 1h30m or 7d".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_duration_forms_are_accepted() {
        let simple = [("90s", 90), ("+10m", 600), ("2h", 7200), ("1d", 86_400)];
        let compound = [("1h30m", 5400), ("1m 30s", 90), ("1.5h", 5400), ("30min", 1800), ("1w", 604_800)];
        for (text, seconds) in simple.into_iter().chain(compound) {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in
            ["", "10", "m", "-1m", "0", "0s", "5ns", "99999999999999999d", "18446744073709551615s 1000ms"]
        {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
