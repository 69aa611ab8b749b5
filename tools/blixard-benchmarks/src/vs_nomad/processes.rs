//! Finds each product's processes and services in the `/proc` of test hosts, without starting a process there.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use blixard_e2e::host::Host;

/// The unit of CPU times in `/proc/PID/stat`, which is the same on all Linux systems.
const TICK_MS: f64 = 10.0;

#[derive(Debug, Clone, Copy)]
pub(super) enum Product {
    Blixard,
    Nomad,
}

/// The number of processes of each service that has any, by the service's index.
pub(super) type Services = BTreeMap<u32, usize>;

impl Product {
    /// The arguments of a service's `sleep`, which adds them up. They identify the product and the service.
    pub(super) fn arguments(self, index: impl Display) -> [String; 3] {
        ["infinity".to_owned(), (self as u8).to_string(), index.to_string()]
    }

    /// The start of the file names of the product's programs.
    const fn program(self) -> &'static str {
        match self {
            Self::Blixard => "blixard",
            Self::Nomad => "nomad",
        }
    }
}

/// The directories of all processes. A process may end before its files are read.
fn all(hosts: &[Host]) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for host in hosts {
        let entries = fs::read_dir(host.see("/proc")?)?.flatten();
        let is_process = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().parse::<u32>().is_ok();
        found.extend(entries.filter(is_process).map(|entry| entry.path()));
    }
    Ok(found)
}

pub(super) fn services(hosts: &[Host], product: Product) -> anyhow::Result<Services> {
    let prefix = format!("sleep\0{}", product.arguments("").join("\0"));
    let mut services = Services::new();
    for process in all(hosts)? {
        let command = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        let index = command.trim_start_matches("/usr/bin/").strip_prefix(&prefix);
        if let Some(index) = index.and_then(|index| index.trim_end_matches('\0').parse().ok()) {
            *services.entry(index).or_default() += 1;
        }
    }
    Ok(services)
}

/// Sums a figure from one file of each of the product's processes, including those that accompany a service.
fn sum(hosts: &[Host], product: Product, file: &str, figure: fn(&str) -> Option<f64>) -> anyhow::Result<f64> {
    let belongs = |process: &PathBuf| {
        let program = fs::read_link(process.join("exe")).unwrap_or_default();
        program.file_name().is_some_and(|name| name.to_string_lossy().starts_with(product.program()))
    };
    let read = |path: &Path| {
        figure(&fs::read_to_string(path)?).with_context(|| format!("cannot parse {}", path.display()))
    };
    all(hosts)?.into_iter().filter(belongs).map(|process| read(&process.join(file))).sum()
}

/// The CPU time of the product's processes, and of their children that have ended.
pub(super) fn cpu_ms(hosts: &[Host], product: Product) -> anyhow::Result<f64> {
    sum(hosts, product, "stat", |stat| {
        // `utime`, `stime`, `cutime` and `cstime`.
        let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(4);
        times.map(|ticks| Some(ticks.parse::<f64>().ok()? * TICK_MS)).sum()
    })
}

/// The proportional set size in MB, which counts shared pages once.
pub(super) fn megabytes(hosts: &[Host], product: Product) -> anyhow::Result<f64> {
    sum(hosts, product, "smaps_rollup", |sizes| {
        let kib = sizes.lines().find_map(|line| line.strip_prefix("Pss:"))?.trim().strip_suffix(" kB")?;
        Some(kib.parse::<f64>().ok()? * 1024.0 / 1e6)
    })
}
