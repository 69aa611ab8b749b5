//! The stored description of a test cluster, which lets another process enter and destroy it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

/// The contents of `world.json` in the cluster's directory.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) name: String,
    /// The process whose network namespace has the bridge.
    pub(super) supervisor: u32,
    pub(super) cgroup: PathBuf,
    pub(super) hosts: Vec<HostRecord>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HostRecord {
    pub(super) name: String,
    /// The address on the bridge, without a prefix length.
    pub(super) address: String,
}

impl HostRecord {
    /// Returns the host with this one-based number.
    pub(super) fn numbered(number: usize) -> Self {
        Self { name: format!("n{number}"), address: format!("10.77.0.{number}") }
    }
}

impl Record {
    pub(super) fn read(test_cluster: &Path) -> anyhow::Result<Self> {
        let path = test_cluster.join("world.json");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_str(&text).with_context(|| format!("invalid test cluster record {}", path.display()))
    }

    pub(super) fn write(&self, test_cluster: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self)?;
        fs::write(test_cluster.join("world.json"), text).context("cannot write the test cluster record")
    }
}

/// Creates the cluster's directories, and the files that each host needs before it boots.
pub(super) fn lay_out(test_cluster: &Path, hosts: &[HostRecord]) -> anyhow::Result<()> {
    let lines = hosts.iter().map(|host| format!("{} {}\n", host.address, host.name));
    let names: String =
        std::iter::once("127.0.0.1 localhost\n::1 localhost\n".to_owned()).chain(lines).collect();
    for host in hosts {
        let dir = test_cluster.join(&host.name);
        let etc = dir.join("upper/etc");
        for made in [&etc, &dir.join("work"), &dir.join("root")] {
            fs::create_dir_all(made).with_context(|| format!("cannot create {}", made.display()))?;
        }
        fs::write(etc.join("hosts"), &names)?;
        fs::write(etc.join("hostname"), format!("{}\n", host.name))?;
        fs::write(etc.join("testhost-address"), format!("{}/24\n", host.address))?;
        let random = fs::read_to_string("/proc/sys/kernel/random/uuid")?.replace('-', "");
        fs::write(etc.join("machine-id"), random)?;
    }
    Ok(())
}
