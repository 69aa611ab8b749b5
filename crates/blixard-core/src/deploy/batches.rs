//! Decides how many VMs one Nix process evaluates.
//!
//! The VMs of one process share common work, such as parsing nixpkgs. But Nix evaluates on one core, and keeps every
//! VM in memory until it exits.

use std::collections::VecDeque;

/// The size of an unknown flake's first batch, which measures the cost of a VM.
const FIRST_BATCH_VMS: usize = 4;
/// Less work than this is not worth another process.
const BATCH_MS_MIN: u64 = 2_000;
/// The VMs of a longer batch would wait too long for their builds to begin.
const BATCH_MS_MAX: u64 = 30_000;
/// The default limit on concurrent processes. They all write their derivations through one nix-daemon.
const DEFAULT_JOBS_MAX: usize = 8;
const FLAKES_REMEMBERED: usize = 64;

/// One process per core, as far as the available memory covers the limit of each.
pub fn default_jobs(cores: usize, available_bytes: u64, bytes_per_job: u64) -> usize {
    count(available_bytes / bytes_per_job.max(1)).min(cores).clamp(1, DEFAULT_JOBS_MAX)
}

fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// The total time of the processes that evaluated a number of VMs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Cost {
    vms: u64,
    ms: u64,
}

impl Cost {
    fn vms_within(self, ms: u64) -> usize {
        count(ms.saturating_mul(self.vms) / self.ms.max(1))
    }
}

/// Chooses the batch sizes of one evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchSizer {
    jobs: usize,
    batch_ms: u64,
    measured: Cost,
    /// From the flake's previous evaluation.
    remembered: Cost,
    vms_max: usize,
    has_timed_out: bool,
}

impl BatchSizer {
    pub fn new(jobs: usize, time_limit_ms: u64) -> Self {
        Self {
            jobs: jobs.max(1),
            // The margin is for VMs that are slower than those measured.
            batch_ms: BATCH_MS_MAX.min(time_limit_ms / 4),
            measured: Cost::default(),
            remembered: Cost::default(),
            vms_max: usize::MAX,
            has_timed_out: false,
        }
    }

    fn cost(&self) -> Option<Cost> {
        [self.measured, self.remembered].into_iter().find(|cost| cost.vms > 0)
    }

    /// The number of processes that may run at once. The first one of an unknown flake runs alone.
    pub fn jobs(&self) -> usize {
        if self.cost().is_some() || self.vms_max < usize::MAX || self.has_timed_out { self.jobs } else { 1 }
    }

    /// The number of VMs for the process that also lists the flake's VMs. No other can start before it ends, so it gets
    /// none of a flake that is known to be slow.
    pub fn first(&self) -> usize {
        match self.cost() {
            Some(Cost { vms: 2.., ms: BATCH_MS_MIN.. }) if self.jobs > 1 => 0,
            _ => self.next(1),
        }
    }

    /// The size of the next batch, which may exceed `waiting`. Batches shrink towards the end, so that all processes
    /// finish together.
    pub fn next(&self, waiting: usize) -> usize {
        let size = match self.cost() {
            _ if self.has_timed_out => 1,
            None => FIRST_BATCH_VMS,
            Some(cost) => {
                let share = waiting.div_ceil(self.jobs).max(cost.vms_within(BATCH_MS_MIN));
                share.min(cost.vms_within(self.batch_ms))
            }
        };
        size.clamp(1, self.vms_max)
    }

    /// Whether evaluating this many VMs takes so long that others should be built meanwhile.
    pub fn is_slow(&self, vms: usize) -> bool {
        self.cost().is_some_and(|cost| vms > cost.vms_within(BATCH_MS_MIN))
    }

    pub fn finished(&mut self, vms: usize, ms: u64) {
        if vms > 0 {
            self.measured =
                Cost { vms: self.measured.vms + vms as u64, ms: self.measured.ms.saturating_add(ms) };
        }
    }

    /// The smaller size stays, because the VMs of one flake need similar amounts of memory.
    pub fn ran_out_of_memory(&mut self, vms: usize) {
        self.vms_max = vms.div_ceil(2).clamp(1, self.vms_max);
    }

    /// From now on each VM gets its own process. Halving would wait for an endless loop several times.
    pub fn timed_out(&mut self) {
        self.has_timed_out = true;
    }
}

/// What the last successful evaluation of each recent flake has measured.
#[derive(Debug, Default)]
pub struct BatchHistory(VecDeque<(String, BatchSizer)>);

impl BatchHistory {
    pub fn recall(&self, flake: &str, fresh: BatchSizer) -> BatchSizer {
        let Some((_, last)) = self.0.iter().find(|(name, _)| name == flake) else { return fresh };
        BatchSizer { remembered: last.measured, vms_max: last.vms_max, ..fresh }
    }

    pub fn remember(&mut self, flake: String, sizer: BatchSizer) {
        self.0.retain(|(name, _)| *name != flake);
        self.0.push_front((flake, sizer));
        self.0.truncate(FLAKES_REMEMBERED);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh() -> BatchSizer {
        BatchSizer::new(2, 300_000)
    }

    /// The batches of `vms` VMs that take `each_ms`, after a start of 200 ms per process.
    fn sizes(sizer: &mut BatchSizer, mut vms: usize, each_ms: u64) -> Vec<usize> {
        let mut sizes = Vec::new();
        while vms > 0 {
            let size = if sizes.is_empty() { sizer.first() } else { sizer.next(vms) }.min(vms);
            sizer.finished(size, 200 + size as u64 * each_ms);
            sizes.push(size);
            vms -= size;
        }
        sizes
    }

    fn again(sizer: BatchSizer) -> BatchSizer {
        let mut history = BatchHistory::default();
        history.remember("infra".to_owned(), sizer);
        assert_eq!(history.recall("other", fresh()), fresh());
        history.recall("infra", fresh())
    }

    #[test]
    fn quick_flake_needs_one_process_once_it_is_known() {
        let mut sizer = fresh();
        assert_eq!((sizer.jobs(), sizes(&mut sizer, 20, 2)), (1, vec![4, 16]));
        assert!(!sizer.is_slow(16));
        assert_eq!(sizes(&mut again(sizer), 20, 2), [20]);
    }

    #[test]
    fn slow_flake_is_spread_over_all_jobs() {
        let mut sizer = fresh();
        assert_eq!(sizes(&mut sizer, 40, 3000), [4, 9, 9, 9, 5, 2, 1, 1]);
        assert!(sizer.is_slow(1) && !sizer.is_slow(0));
        assert_eq!((again(sizer).jobs(), sizes(&mut again(sizer), 4, 3000)), (2, vec![0, 2, 1, 1]));
    }

    #[test]
    fn batches_stay_well_within_the_time_limit() {
        assert_eq!(sizes(&mut BatchSizer::new(1, 28_000), 9, 3000), [4, 2, 2, 1]);
    }

    #[test]
    fn memory_limit_is_remembered_but_a_timeout_is_not() {
        let mut sizer = fresh();
        sizer.finished(4, 4);
        sizer.ran_out_of_memory(5);
        sizer.ran_out_of_memory(100);
        sizer.timed_out();
        assert_eq!((sizer.next(50), again(sizer).next(50)), (1, 3));
    }

    #[test]
    fn history_forgets_the_oldest_flake() {
        let (mut history, mut sizer) = (BatchHistory::default(), fresh());
        sizer.ran_out_of_memory(2);
        (0..=FLAKES_REMEMBERED).for_each(|flake| history.remember(flake.to_string(), sizer));
        assert_eq!(["0", "1"].map(|flake| history.recall(flake, fresh()).first()), [4, 1]);
    }

    #[test]
    fn default_jobs_fit_cores_and_memory() {
        let jobs = [(2, 64), (16, 13), (16, 1), (64, 512)].map(|(cores, gib)| default_jobs(cores, gib, 4));
        assert_eq!(jobs, [2, 3, 1, 8]);
    }
}
