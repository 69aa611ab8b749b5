//! Looks for a VM that runs on two hosts, in the hosts' cgroups and without asking Blixard.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Context as _;
use blixard_e2e::host::Host;

const INTERVAL: Duration = Duration::from_millis(500);

/// The units of the VMs that have a process. Empty if the host is down.
pub(super) fn running_vms(host: &Host) -> BTreeSet<String> {
    let slice = host.see("/sys/fs/cgroup/blixard.slice/blixard-default.slice").ok();
    let units = slice.iter().flat_map(fs::read_dir).flatten().flatten();
    let running = units.filter(|unit| {
        fs::read_to_string(unit.path().join("cgroup.events"))
            .is_ok_and(|events| events.contains("populated 1"))
    });
    let names = running.map(|unit| unit.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.ends_with("-run.service")).collect()
}

fn find(hosts: &[Host]) -> Vec<String> {
    let mut first_hosts = BTreeMap::new();
    let mut found = Vec::new();
    for host in hosts {
        for unit in running_vms(host) {
            // The VM may have moved since the first host was read.
            if first_hosts.insert(unit.clone(), host).is_some_and(|first| running_vms(first).contains(&unit))
            {
                found.push(unit);
            }
        }
    }
    found
}

/// Returns the result of `work`, and the units that ran twice meanwhile.
pub(super) fn watch<T>(
    hosts: &[Host],
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, BTreeSet<String>)> {
    let (working, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let watcher = scope.spawn(move || {
            let mut found = BTreeSet::new();
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                found.extend(find(hosts));
            }
            found
        });
        let result = work();
        drop(working);
        Ok((result?, watcher.join().ok().context("the watcher has panicked")?))
    })
}
