//! Decides how many VMs one Nix process evaluates.
//!
//! The VMs of one process share common work, such as parsing nixpkgs. But Nix evaluates on one core, and keeps every
//! VM in memory until it exits, so each garbage collection scans all earlier VMs of the batch. The fastest size
//! therefore depends on the flake, and is found by measuring.

use std::collections::{BTreeMap, VecDeque};

/// The largest batch of an unknown flake. Six ordinary NixOS guests fit the default memory limit.
const FIRST_BATCH_VMS: usize = 6;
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

    fn plus(self, other: Self) -> Self {
        Self { vms: self.vms + other.vms, ms: self.ms.saturating_add(other.ms) }
    }

    fn is_lower_per_vm(self, other: Self) -> bool {
        self.ms.saturating_mul(other.vms) < other.ms.saturating_mul(self.vms)
    }
}

/// The cost of one evaluation's finished batches.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct CostBySize {
    /// The first batch is not comparable with the others: it fills caches.
    first: Option<Cost>,
    /// By their size, rounded up to a power of two.
    later: BTreeMap<usize, Cost>,
}

impl CostBySize {
    fn record(&mut self, size: usize, ms: u64) {
        let cost = match self.first {
            None => self.first.insert(Cost::default()),
            Some(_) => self.later.entry(size.next_power_of_two()).or_default(),
        };
        *cost = cost.plus(Cost { vms: size as u64, ms });
    }

    fn get(&self, size: usize) -> Option<Cost> {
        self.later.get(&size.checked_next_power_of_two()?).copied()
    }

    fn total(&self) -> Option<Cost> {
        self.later.values().copied().chain(self.first).reduce(Cost::plus)
    }
}

/// Chooses the batch sizes of one evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchSizer {
    jobs: usize,
    batch_ms: u64,
    measured: CostBySize,
    /// From the flake's previous evaluation only, so that a size that was slow once is tried again.
    remembered: CostBySize,
    vms_max: usize,
    has_timed_out: bool,
}

impl BatchSizer {
    pub fn new(jobs: usize, time_limit_ms: u64) -> Self {
        Self {
            jobs: jobs.max(1),
            // The margin is for VMs that are slower than those measured.
            batch_ms: BATCH_MS_MAX.min(time_limit_ms / 4),
            measured: CostBySize::default(),
            remembered: CostBySize::default(),
            vms_max: usize::MAX,
            has_timed_out: false,
        }
    }

    fn cost(&self) -> Option<Cost> {
        self.measured.total().or_else(|| self.remembered.total())
    }

    fn cost_at(&self, size: usize) -> Option<Cost> {
        self.measured.get(size).or_else(|| self.remembered.get(size))
    }

    /// Steps down from `largest` through the powers of two while that saves time per VM. Stops at a size that has no
    /// measurement, so that it gets one.
    fn fastest_size(&self, smallest: usize, largest: usize) -> usize {
        let mut size = largest;
        while let Some(cost) = self.cost_at(size) {
            let smaller = size.next_power_of_two() / 2;
            let may_be_faster = self.cost_at(smaller).is_none_or(|other| other.is_lower_per_vm(cost));
            if smaller < smallest.max(1) || !may_be_faster {
                break;
            }
            size = smaller;
        }
        size
    }

    /// The number of processes that may run at once.
    pub const fn jobs(&self) -> usize {
        self.jobs
    }

    /// The size of the next batch, which may exceed `waiting`. Batches shrink towards the end, so that all processes
    /// finish together.
    pub fn next(&self, waiting: usize) -> usize {
        let size = match self.cost() {
            _ if self.has_timed_out => 1,
            None => waiting.div_ceil(self.jobs).min(FIRST_BATCH_VMS),
            Some(cost) => {
                let smallest = cost.vms_within(BATCH_MS_MIN);
                let largest = cost.vms_within(self.batch_ms).min(self.vms_max);
                waiting.div_ceil(self.jobs).max(smallest).min(self.fastest_size(smallest, largest))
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
            self.measured.record(vms, ms);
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
        BatchSizer { remembered: last.measured.clone(), vms_max: last.vms_max, ..fresh }
    }

    pub fn remember(&mut self, flake: String, sizer: BatchSizer) {
        // An evaluation that has reused every VM says nothing about their cost.
        if sizer.measured.total().is_none() && sizer.vms_max == usize::MAX {
            return;
        }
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
    fn sizes(sizer: &mut BatchSizer, vms: usize, each_ms: u64) -> Vec<usize> {
        sizes_with(sizer, vms, |size| 200 + size * each_ms)
    }

    fn sizes_with(sizer: &mut BatchSizer, mut vms: usize, batch_ms: impl Fn(u64) -> u64) -> Vec<usize> {
        let mut sizes = Vec::new();
        while vms > 0 {
            let size = sizer.next(vms).min(vms);
            sizer.finished(size, batch_ms(size as u64));
            sizes.push(size);
            vms -= size;
        }
        sizes
    }

    /// Each VM takes longer than the one before it. The time per VM is lowest in a batch of two.
    fn with_garbage_collection(size: u64) -> u64 {
        1000 + 2500 * size + 300 * size * size
    }

    fn again(sizer: &BatchSizer) -> BatchSizer {
        let mut history = BatchHistory::default();
        history.remember("infra".to_owned(), sizer.clone());
        assert_eq!(history.recall("other", fresh()), fresh());
        history.recall("infra", fresh())
    }

    #[test]
    fn quick_flake_needs_one_process_once_it_is_known() {
        let mut sizer = fresh();
        assert_eq!(sizes(&mut sizer, 20, 2), [6, 14]);
        assert!(!sizer.is_slow(16));
        assert_eq!(sizes(&mut again(&sizer), 20, 2), [20]);
    }

    #[test]
    fn slow_flake_is_spread_over_all_jobs() {
        let mut sizer = fresh();
        assert_eq!(sizes(&mut sizer, 40, 3000), [6, 9, 8, 9, 4, 2, 1, 1]);
        assert!(sizer.is_slow(1) && !sizer.is_slow(0));
        assert_eq!([&fresh(), &again(&sizer)].map(|sizer| sizer.next(10)), [5, 5]);
    }

    #[test]
    fn batches_shrink_while_that_saves_time() {
        let sizes = sizes_with(&mut fresh(), 500, with_garbage_collection);
        assert_eq!(sizes[..5], [6, 6, 4, 2, 1]);
        assert!(sizes.iter().filter(|&&size| size == 2).count() > 240, "{sizes:?}");
    }

    #[test]
    fn slow_first_batch_does_not_rule_out_its_size() {
        let mut sizer = fresh();
        sizer.finished(4, 20_000);
        sizer.finished(6, 24_000);
        assert_eq!(sizer.next(490), 4);
    }

    #[test]
    fn batches_stay_large_if_vms_share_much_work() {
        let sizes = sizes_with(&mut BatchSizer::new(1, 300_000), 500, |size| 5000 + 2000 * size);
        assert_eq!(sizes[..3], [6, 10, 8]);
        assert!(sizes[3..sizes.len() - 1].iter().all(|&size| size >= 10), "{sizes:?}");
    }

    #[test]
    fn batches_do_not_shrink_below_two_seconds() {
        let mut sizer = fresh();
        for (size, each_ms) in [(4, 500), (64, 500), (32, 490), (16, 480), (8, 470), (4, 460), (2, 450)] {
            sizer.finished(size, size as u64 * each_ms);
        }
        assert_eq!(sizer.next(1000), 4);
    }

    #[test]
    fn slow_size_is_avoided_for_one_evaluation() {
        let mut sizer = fresh();
        let largest = [(); 3].map(|()| {
            let sizes = sizes_with(&mut sizer, 50, with_garbage_collection);
            sizer = again(&sizer);
            sizes.into_iter().max().unwrap()
        });
        assert_eq!(largest, [6, 2, 8]);
    }

    #[test]
    fn batches_stay_well_within_the_time_limit() {
        assert_eq!(sizes(&mut BatchSizer::new(1, 28_000), 9, 3000), [6, 2, 1]);
    }

    #[test]
    fn memory_limit_is_remembered_but_a_timeout_is_not() {
        let mut sizer = fresh();
        sizer.finished(4, 4);
        sizer.ran_out_of_memory(5);
        sizer.ran_out_of_memory(100);
        sizer.timed_out();
        assert_eq!((sizer.next(50), again(&sizer).next(50)), (1, 3));
    }

    #[test]
    fn history_forgets_the_oldest_flake() {
        let mut history = BatchHistory::default();
        let mut sizer = fresh();
        sizer.ran_out_of_memory(2);
        (0..=FLAKES_REMEMBERED).for_each(|flake| history.remember(flake.to_string(), sizer.clone()));
        assert_eq!(["0", "1"].map(|flake| history.recall(flake, fresh()).next(99)), [6, 1]);
    }

    #[test]
    fn default_jobs_fit_cores_and_memory() {
        let jobs = [(2, 64), (16, 13), (16, 1), (64, 512)].map(|(cores, gib)| default_jobs(cores, gib, 4));
        assert_eq!(jobs, [2, 3, 1, 8]);
    }
}
