//! Bounds the live move of a guest that changes its memory faster than it is sent.

use crate::ports::migration::MigrationProgress;

pub const FIRST_PAUSE_MS: u64 = 100;
const PAUSE_MAX_MS: u64 = 2000;
/// The pause doubles after each such time of throttling.
const STEP_MS: u64 = 15_000;
/// It also doubles with each pass over the memory beyond these, which is sooner on a fast link.
const FREE_PASSES: u64 = 3;
/// Enough for two passes over 32 GiB at 1 Gbit/s.
const THROTTLED_MAX_MS: u64 = 10 * 60_000;
const PASSES_MAX: u64 = 30;

/// How long the guest may be paused at the end. `None` if the move must fail.
pub fn allowed_pause_ms(progress: MigrationProgress, throttled_ms: u64) -> Option<u64> {
    let passes = progress.sent_bytes.checked_div(progress.total_bytes).unwrap_or(0);
    let steps = (throttled_ms / STEP_MS).max(passes.saturating_sub(FREE_PASSES));
    (passes < PASSES_MAX && throttled_ms < THROTTLED_MAX_MS)
        .then(|| (FIRST_PAUSE_MS << steps).min(PAUSE_MAX_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_until_the_move_fails() {
        let pause = |sent_bytes, seconds: u64| {
            allowed_pause_ms(
                MigrationProgress { total_bytes: 1, sent_bytes, ..Default::default() },
                seconds * 1000,
            )
        };
        let expected = [Some(100), Some(200), Some(800), Some(2000), None];
        assert_eq!([14, 15, 45, 599, 600].map(|seconds| pause(1, seconds)), expected);
        assert_eq!([3, 4, 6, 29, u64::MAX].map(|passes| pause(passes, 0)), expected);
    }
}
