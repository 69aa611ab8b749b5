//! The last hour of each VM's resource use, in 8 KiB per VM.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use blixard_api::v1::UsageSample;
use blixard_core::time::{BootMillis, UnixMillis};
use blixard_model::VmId;

pub(super) const INTERVAL: Duration = Duration::from_secs(15);
const KEPT_MS: u64 = 3_600_000;

#[derive(Default)]
pub(super) struct History(BTreeMap<VmId, VecDeque<Point>>);

/// A [`UsageSample`] in 32 instead of 136 bytes. NaN is an absent value.
struct Point {
    /// The boot clock keeps the points in order when the wall clock jumps.
    boot_seconds: u32,
    cpu_cores: f32,
    bytes: [f32; 6],
}

impl History {
    pub(super) fn record<'a>(
        &mut self,
        now: BootMillis,
        samples: impl Iterator<Item = (&'a VmId, UsageSample)>,
    ) {
        self.0.retain(|_, points| {
            while points.pop_front_if(|point| point.age_ms(now) >= KEPT_MS).is_some() {}
            !points.is_empty()
        });
        for (vm, sample) in samples {
            self.0.entry(vm.clone()).or_default().push_back(Point::pack(now, &sample));
        }
    }

    pub(super) fn of(&self, vm: &VmId, now: BootMillis, wall: UnixMillis) -> Vec<UsageSample> {
        let points = self.0.get(vm).into_iter().flatten();
        points.map(|point| point.unpack(wall.0.saturating_sub(point.age_ms(now)))).collect()
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a chart needs only a few digits"
)]
impl Point {
    fn age_ms(&self, now: BootMillis) -> u64 {
        now.since(BootMillis(u64::from(self.boot_seconds) * 1000))
    }

    fn pack(at: BootMillis, sample: &UsageSample) -> Self {
        let bytes = [
            sample.memory_bytes,
            sample.disk_read_bytes_per_second,
            sample.disk_written_bytes_per_second,
            sample.network_received_bytes_per_second,
            sample.network_sent_bytes_per_second,
            sample.guest_memory_used_bytes,
        ];
        Self {
            boot_seconds: (at.0 / 1000) as u32,
            cpu_cores: sample.cpu_cores.map_or(f32::NAN, |cores| cores as f32),
            bytes: bytes.map(|value| value.map_or(f32::NAN, |value| value as f32)),
        }
    }

    fn unpack(&self, at_ms: u64) -> UsageSample {
        let [memory, read, written, received, sent, guest_memory] =
            self.bytes.map(|value| value.is_finite().then_some(value as u64));
        UsageSample {
            at_ms,
            cpu_cores: self.cpu_cores.is_finite().then_some(self.cpu_cores.into()),
            memory_bytes: memory,
            disk_read_bytes_per_second: read,
            disk_written_bytes_per_second: written,
            network_received_bytes_per_second: received,
            network_sent_bytes_per_second: sent,
            guest_memory_used_bytes: guest_memory,
            guest_load: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::testing::web;

    #[test]
    fn history_is_limited_to_one_hour() {
        let (mut history, vm) = (History::default(), web());
        let at = |step: u32| BootMillis((INTERVAL * step).as_secs() * 1000);
        for step in 0..1000 {
            history.record(at(step), [(&vm, UsageSample::default())].into_iter());
        }
        assert_eq!(history.0[&vm].len(), 240);
        assert!(history.0[&vm].capacity() * size_of::<Point>() <= 8 << 10);
        history.record(at(1240), std::iter::empty());
        assert_eq!(history.0.len(), 0);
    }
}
