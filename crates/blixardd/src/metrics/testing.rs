//! Test helpers: a clock that follows Tokio's paused time, and a reader of encoded metrics.

use std::sync::Arc;

use blixard_core::ports::Clock;
use blixard_core::ports::units::{ObservedUnit, UnitState};
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_model::{ClosureRef, Epoch, Manifest, PathRecord, Sha256Hash, StorePath, VmId};
use prometheus_client::encoding::prometheus_text::encode;
use tokio::time::Instant;

use super::{Registry, Samples};

pub(crate) const BOOTED_AT_MS: u64 = 1_000_000;

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn wall(&self) -> UnixMillis {
        UnixMillis(BOOTED_AT_MS + self.boot().0)
    }

    fn boot(&self) -> BootMillis {
        BootMillis(self.0.elapsed().as_millis().try_into().unwrap())
    }

    fn raw(&self) -> RawMillis {
        RawMillis(self.boot().0)
    }
}

pub(crate) fn clock() -> Arc<dyn Clock> {
    Arc::new(PausedClock(Instant::now()))
}

pub(crate) fn web() -> VmId {
    "shop/web".parse().unwrap()
}

pub(crate) fn web_unit(epoch: u64, restarts: u32) -> ObservedUnit {
    let (vm, epoch, state, environment) = (web(), Some(Epoch(epoch)), UnitState::Active, [].into());
    ObservedUnit {
        vm,
        epoch,
        generation: None,
        state,
        restarts,
        main_pid: None,
        last_exit: None,
        environment,
    }
}

pub(crate) fn closure() -> ClosureRef {
    let path: StorePath = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner".parse().unwrap();
    let record =
        PathRecord { path: path.clone(), nar_hash: Sha256Hash([1; 32]), nar_size: 1, references: [].into() };
    Manifest::new(path, vec![record]).unwrap().closure_ref().unwrap()
}

/// Encoded metrics, without the prefix and without the quotes around label values.
pub(crate) struct Scraped(String);

impl Scraped {
    pub(crate) fn of(samples: Samples) -> Self {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(samples));
        Self::of_registry(&registry)
    }

    /// Also checks that the reference lists each metric with its type.
    pub(crate) fn of_registry(registry: &Registry) -> Self {
        let mut text = String::new();
        encode(&mut text, registry).unwrap();
        for (name, kind) in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
            let row = format!("| `blixard_{name}` | {kind} |");
            let reference = include_str!("../../../../docs/reference/metrics.md");
            assert!(reference.contains(&row), "undocumented: {row}");
        }
        Self(text.replace('"', ""))
    }

    pub(crate) fn get(&self, series: &str) -> Option<f64> {
        self.0.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }
}
