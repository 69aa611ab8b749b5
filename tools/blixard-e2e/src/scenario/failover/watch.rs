//! Monitors the cgroups of VMs on all hosts of a test cluster, on one clock.
//!
//! Records when each VM has processes according to the kernel, independently of what the daemons report.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::host::Host;

/// The polling interval, and thus the resolution of the times.
const EVERY: Duration = Duration::from_millis(2);

/// A period in which a VM had processes on a host, relative to the monitor's start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) host: String,
    /// The VM's name, or `<vm>-fs` for its virtiofsd.
    pub(super) vm: String,
    /// When processes were first seen.
    pub(super) from: Duration,
    /// When they were first seen gone. `None` while they run.
    pub(super) to: Option<Duration>,
}

impl Span {
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let ends = |span: &Self| span.to.unwrap_or(Duration::MAX);
        self.from < ends(other) && other.from < ends(self)
    }
}

/// A running monitor, stopped on drop.
pub(super) struct Watch {
    begun: Instant,
    spans: Arc<Mutex<Vec<Span>>>,
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    /// Monitors the hosts' VMs. Each of `taps` is tracked like a VM, for as long as a process holds it.
    pub(super) fn over(hosts: &[Host], taps: &[&str]) -> anyhow::Result<Self> {
        let places = hosts.iter().map(|host| Place::of(host, taps)).collect::<anyhow::Result<Vec<_>>>()?;
        let (begun, over, spans) = (now(), Arc::default(), Arc::default());
        let (end, seen) = (Arc::clone(&over), Arc::clone(&spans));
        let thread = std::thread::spawn(move || look(begun, &places, &end, &seen));
        Ok(Self { begun, spans, over, thread: Some(thread) })
    }

    /// Returns the time since the monitor started.
    pub(super) fn now(&self) -> Duration {
        now().duration_since(self.begun)
    }

    /// Converts a `CLOCK_BOOTTIME` value to a monitor time.
    pub(super) fn at_boot_time(&self, boot: Duration) -> Duration {
        let shown = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let shown = Duration::try_from(shown).unwrap_or_default();
        (self.now() + boot).saturating_sub(shown)
    }

    /// Returns all spans, oldest first.
    pub(super) fn spans(&self) -> Vec<Span> {
        self.spans.lock().clone()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread's result no longer matters.
            let _ = thread.join();
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "test hosts run in real time")]
fn now() -> Instant {
    Instant::now()
}

/// The kernel files that show what a host executes.
struct Place {
    host: String,
    /// The slices of fenced VMs, and of VMs that keep running in a partition.
    slices: [PathBuf; 2],
    /// Taps and their `carrier` files. A tap has a carrier while a process holds it.
    taps: Vec<(String, PathBuf)>,
}

impl Place {
    fn of(host: &Host, taps: &[&str]) -> anyhow::Result<Self> {
        let carrier =
            |tap: &&str| Ok(((*tap).to_owned(), host.see(&format!("/sys/class/net/{tap}/carrier"))?));
        Ok(Self {
            host: host.name().to_owned(),
            slices: ["blixard", "blixardkeep"]
                .map(|name| host.group(&format!("{name}.slice/{name}-default.slice"))),
            taps: taps.iter().map(carrier).collect::<anyhow::Result<Vec<_>>>()?,
        })
    }

    /// Returns the VMs that have processes, and the taps that are held.
    fn populated(&self) -> Vec<String> {
        let held = |path: &Path| std::fs::read_to_string(path).is_ok_and(|carrier| carrier.trim() == "1");
        let taps = self.taps.iter().filter(|(_, path)| held(path)).map(|(tap, _)| tap.clone());
        self.slices.iter().flat_map(|slice| populated(slice)).chain(taps).collect()
    }
}

fn look(begun: Instant, places: &[Place], over: &AtomicBool, spans: &Mutex<Vec<Span>>) {
    // The index of the open span for each host and VM.
    let mut running: BTreeMap<(String, String), usize> = BTreeMap::new();
    while !over.load(Ordering::Relaxed) {
        for place in places {
            let (host, populated) = (&place.host, place.populated());
            let at = now().duration_since(begun);
            let mut spans = spans.lock();
            running.retain(|(of, vm), &mut index| {
                let goes_on = of != host || populated.contains(vm);
                if !goes_on && let Some(span) = spans.get_mut(index) {
                    span.to = Some(at);
                }
                goes_on
            });
            for vm in populated {
                running.entry((host.clone(), vm.clone())).or_insert_with(|| {
                    spans.push(Span { host: host.clone(), vm, from: at, to: None });
                    spans.len() - 1
                });
            }
        }
        std::thread::sleep(EVERY);
    }
}

/// Returns the VMs in a slice whose run units have processes, and `<vm>-fs` for each running virtiofsd unit.
fn populated(slice: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(slice).into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| {
        let name = entry.file_name().to_string_lossy().replace(r"\x2d", "-");
        let unit = name.strip_circumfix("blixard-vm-default-", ".service")?;
        let vm = unit.strip_suffix("-run").or_else(|| unit.ends_with("-fs").then_some(unit))?.to_owned();
        let events = std::fs::read_to_string(entry.path().join("cgroup.events")).ok()?;
        events.lines().any(|line| line == "populated 1").then_some(vm)
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(from: u64, to: Option<u64>) -> Span {
        let (host, vm) = ("n1".to_owned(), "web".to_owned());
        Span { host, vm, from: Duration::from_millis(from), to: to.map(Duration::from_millis) }
    }

    #[test]
    fn spans_overlap_unless_one_ends_first() {
        assert!(span(0, Some(10)).overlaps(&span(9, None)) && span(0, None).overlaps(&span(5, Some(6))));
        assert!(!span(0, Some(10)).overlaps(&span(10, None)) && !span(10, None).overlaps(&span(0, Some(10))));
    }
}
