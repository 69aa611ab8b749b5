//! Computes rates from two measurements.

use std::collections::BTreeMap;

use blixard_api::v1::{HostUsageResponse, UsageSample, VolumeUsage};
use blixard_core::ports::meter::{GuestReading, Readings, VmReading};
use blixard_core::time::{BootMillis, UnixMillis};
use blixard_model::VmId;

use crate::metrics::node::load;

#[derive(Clone)]
pub(super) struct Measurement {
    pub(super) at: BootMillis,
    pub(super) wall: UnixMillis,
    pub(super) readings: Readings,
    pub(super) guests: BTreeMap<VmId, GuestReading>,
}

#[derive(Clone, Copy)]
pub(super) struct Interval<'a> {
    pub(super) from: &'a Measurement,
    pub(super) to: &'a Measurement,
}

impl<'a> Interval<'a> {
    /// `None` also if the counter was reset.
    fn per_second(self, from: Option<u64>, to: Option<u64>) -> Option<u64> {
        to?.checked_sub(from?)?.saturating_mul(1000).checked_div(self.to.at.since(self.from.at))
    }

    pub(super) fn vms(self) -> impl Iterator<Item = (&'a VmId, UsageSample)> {
        self.to.readings.vms.iter().map(move |(vm, to)| {
            let (from, guest) = (self.from.readings.vms.get(vm), self.to.guests.get(vm));
            let rate = |of: fn(&VmReading) -> Option<u64>| self.per_second(from.and_then(of), of(to));
            let sample = UsageSample {
                at_ms: self.to.wall.0,
                cpu_cores: rate(|reading| reading.cpu_micros).map(cores),
                memory_bytes: to.memory_bytes,
                disk_read_bytes_per_second: rate(|reading| reading.disk_read_bytes),
                disk_written_bytes_per_second: rate(|reading| reading.disk_written_bytes),
                network_received_bytes_per_second: rate(|reading| reading.network_received_bytes),
                network_sent_bytes_per_second: rate(|reading| reading.network_sent_bytes),
                guest_memory_used_bytes: guest.map(|guest| guest.memory_used_bytes),
                guest_load: guest.map(load),
            };
            (vm, sample)
        })
    }

    pub(super) fn response(self) -> HostUsageResponse {
        let vms: BTreeMap<_, _> = self.vms().map(|(vm, sample)| (vm.to_string(), sample)).collect();
        let sum = |of: fn(&UsageSample) -> Option<u64>| {
            vms.values().filter_map(of).reduce(u64::saturating_add).or(vms.is_empty().then_some(0))
        };
        let (from, to) = (self.from.readings.machine, self.to.readings.machine);
        // The kernel counts in ticks of 10 ms, so a short interval can exceed the number of CPUs.
        let cpus = to.cpus.map_or(f64::INFINITY, |cpus| cpus as f64);
        let host = UsageSample {
            at_ms: self.to.wall.0,
            cpu_cores: self.per_second(from.cpu_micros, to.cpu_micros).map(|rate| cores(rate).min(cpus)),
            memory_bytes: to.memory_used_bytes,
            disk_read_bytes_per_second: sum(|sample| sample.disk_read_bytes_per_second),
            disk_written_bytes_per_second: sum(|sample| sample.disk_written_bytes_per_second),
            network_received_bytes_per_second: sum(|sample| sample.network_received_bytes_per_second),
            network_sent_bytes_per_second: sum(|sample| sample.network_sent_bytes_per_second),
            ..UsageSample::default()
        };
        let volumes = self.to.guests.iter().flat_map(|(vm, guest)| {
            guest.volumes.iter().map(move |(name, volume)| VolumeUsage {
                volume: format!("{vm}:{name}"),
                used_bytes: volume.used_bytes,
                available_bytes: volume.available_bytes,
                available_inodes: volume.inodes.map_or(0, |inodes| inodes.available),
                total_inodes: volume.inodes.map_or(0, |inodes| inodes.total),
            })
        });
        let volumes = volumes.collect();
        HostUsageResponse { host: Some(host), vms, volumes, ..HostUsageResponse::default() }
    }
}

fn cores(micros_per_second: u64) -> f64 {
    micros_per_second as f64 / 1e6
}
