//! Formats times, durations and sizes.

use std::time::{Duration, UNIX_EPOCH};

/// 9999-12-31T23:59:59Z, the last second that RFC 3339 can express.
const LAST_SECOND: u64 = 253_402_300_799;

/// Formats milliseconds since the Unix epoch as `2026-01-31T12:00:00Z`.
pub fn utc(at_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs((at_ms / 1000).min(LAST_SECOND));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Formats a duration in the form that command-line flags accept, such as `1m 30s`.
pub fn duration(time: Duration) -> String {
    humantime::format_duration(time).to_string()
}

/// Formats milliseconds in at most two units and without spaces, such as `3d4h`.
pub fn age(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m", seconds / 60),
        seconds @ 3600..86_400 => format!("{}h{}m", seconds / 3600, seconds / 60 % 60),
        seconds => format!("{}d{}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

/// The [`age`] at which a deployment or a run ended, if it has.
pub fn time_taken(started_at_ms: u64, ended_at_ms: Option<u64>) -> Option<String> {
    ended_at_ms.map(|end| age(end.saturating_sub(started_at_ms)))
}

/// Formats bytes in binary units, such as `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().iec().to_string()
}

/// Formats a total or a capacity in MiB like [`size`].
pub fn size_of_mib(mib: u64) -> String {
    size(mib.saturating_mul(1 << 20))
}

/// Formats the memory of a VM or the size of a volume in the unit of its spec, such as `2048 MiB`.
pub fn mebibytes(mib: u64) -> String {
    format!("{mib} MiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn far_future_time_is_clamped() {
        assert_eq!(utc(1_709_251_199_999), "2024-02-29T23:59:59Z");
        assert_eq!(utc(u64::MAX), "9999-12-31T23:59:59Z");
    }

    #[test]
    fn age_has_at_most_two_units() {
        assert_eq!([999, 60_000, 3_725_000, 273_600_000].map(age), ["0s", "1m", "1h2m", "3d4h"]);
    }
}
