//! A test cluster: hosts on one bridge, in namespaces that end with the process that created them.
//!
//! Each has a directory `target/testhost/clusters_dir/<name>` and a cgroup of the same name. A supervisor
//! (`test_cluster/supervisor.sh`) is PID 1 of the cluster's PID namespace, and runs until its standard input closes:
//!
//! ```text
//! test process ── pipe ──▶ unshare ── parent-death signal ──▶ supervisor (PID 1) ──▶ nspawn ──▶ systemd
//! ```
//!
//! The pipe closes however the test process exits, including by SIGKILL. The supervisor then kills its namespace and
//! cleans up. If the supervisor itself is killed, the kernel kills the namespace and the next start removes the
//! leftovers. A detached cluster (`testhost up`) reads from a FIFO instead, and runs until it receives `end`.

#![allow(clippy::disallowed_methods, reason = "this crate exists to drive external programs")]

mod cgroup;
mod commands;
mod record;
mod sweep;

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use rustix::fs::FlockOperation;

use crate::host::Host;
use crate::image::Image;
use crate::wait::{self, Seen};
use crate::{Workspace, process};

pub(crate) use cgroup::Cgroup;
pub(crate) use commands::Orders;
use record::{HostRecord, Record};

/// Timeout for destroying a test cluster. A host may hold a copy of nixpkgs, and a busy disk that discards freed blocks
/// removes only a few hundred files per second.
const END_LIMIT: Duration = Duration::from_mins(15);
/// Selects one of several detached clusters by its number.
const DETACHED_NUMBER: &str = "BLIXARD_TESTHOSTS";

/// How long a test cluster lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// Until it is dropped or this process exits.
    Attached,
    /// Until any process calls [`TestCluster::end`]. Only one can exist at a time.
    Detached,
}

/// Hosts on one bridge.
#[derive(Debug)]
pub struct TestCluster {
    record: Record,
    dir: PathBuf,
    hosts: Vec<Host>,
    orders: Arc<Orders>,
    /// Only set for an attached cluster.
    supervisor: Option<Child>,
}

impl TestCluster {
    /// Starts `count` hosts, named n1, n2 …, and waits until they have booted. On failure, nothing is left running.
    pub fn start(
        workspace: &Workspace,
        image: &Image,
        count: usize,
        lifetime: Lifetime,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!((1..=200).contains(&count), "a test cluster needs 1 to 200 hosts, not {count}");
        let clusters_dir = workspace.worlds();
        fs::create_dir_all(&clusters_dir)
            .with_context(|| format!("cannot create {}", clusters_dir.display()))?;
        let base = Cgroup::base(workspace.target())?;
        let test_cluster = {
            // Held until the supervisor has locked its own directory, so that a concurrent sweep cannot remove it.
            let lock = File::create(clusters_dir.join("lock"))
                .context("cannot create the lock file for test clusters")?;
            rustix::fs::flock(&lock, FlockOperation::LockExclusive)
                .context("cannot lock the test clusters")?;
            sweep::sweep(&clusters_dir, &base)?;
            Self::make(&clusters_dir, &base, image, count, lifetime)?
        };
        match test_cluster.boot() {
            Ok(()) => Ok(test_cluster),
            Err(error) => {
                test_cluster.end().context("cannot destroy the test cluster after a failed boot")?;
                Err(error)
            }
        }
    }

    /// Boots all hosts at once.
    fn boot(&self) -> anyhow::Result<()> {
        self.hosts.iter().try_for_each(Host::order_boot)?;
        self.hosts.iter().try_for_each(Host::wait_until_up)
    }

    /// Opens the detached cluster. Fails if there is none.
    pub fn detached(workspace: &Workspace) -> anyhow::Result<Self> {
        let dir = workspace.worlds().join(name_for(Lifetime::Detached));
        if !sweep::is_alive(&dir)? {
            anyhow::bail!("no test host is running; start one with `cargo xtask testhost up`");
        }
        let record = Record::read(&dir)?;
        let orders = Arc::new(Orders::fifo(&dir)?);
        Ok(Self::assemble(dir, record, orders, None))
    }

    /// The hosts, in the order of their names.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the host at this zero-based index.
    pub fn host(&self, index: usize) -> anyhow::Result<&Host> {
        self.hosts.get(index).with_context(|| {
            format!("the test cluster {} has only {} hosts", self.record.name, self.hosts.len())
        })
    }

    /// Returns the host with this name.
    pub fn host_named(&self, name: &str) -> anyhow::Result<&Host> {
        self.hosts.iter().find(|host| host.name() == name).with_context(|| {
            let names: Vec<&str> = self.hosts.iter().map(Host::name).collect();
            format!("unknown host {name:?}; available: {}", names.join(", "))
        })
    }

    /// Disconnects a host from the bridge. It keeps running.
    pub fn cut(&self, host: &Host) -> anyhow::Result<()> {
        self.on_the_bridge(&["ip", "link", "set", &host.wire(), "down"]).map(drop)
    }

    /// Reconnects a host after [`TestCluster::cut`].
    pub fn reconnect(&self, host: &Host) -> anyhow::Result<()> {
        self.on_the_bridge(&["ip", "link", "set", &host.wire(), "up"]).map(drop)
    }

    /// Runs a local program (`ip`, `tc`, `curl` …) in the network namespace of the bridge `br0`.
    pub fn on_the_bridge(&self, argv: &[&str]) -> anyhow::Result<String> {
        let supervisor = self.record.supervisor.to_string();
        process::run(&[&["nsenter", "--target", supervisor.as_str(), "--net", "--"], argv].concat())
    }

    /// Destroys the cluster. This can take minutes, because it may hold gigabytes of files.
    pub fn end(mut self) -> anyhow::Result<()> {
        self.finish()
    }

    fn make(
        clusters_dir: &Path,
        base: &Cgroup,
        image: &Image,
        count: usize,
        lifetime: Lifetime,
    ) -> anyhow::Result<Self> {
        let name = name_for(lifetime);
        let dir = clusters_dir.join(&name);
        if dir.exists() {
            anyhow::bail!("a test host is already running; stop it with `cargo xtask testhost down`");
        }
        let hosts: Vec<HostRecord> = (1..=count).map(HostRecord::numbered).collect();
        record::lay_out(&dir, &hosts)?;
        for (host, init) in hosts.iter().zip(image.inits()) {
            fs::write(dir.join(&host.name).join("init"), init).context("cannot record the host's init")?;
        }
        let cgroup = base.child(&name);
        cgroup.create()?;
        let (mut supervisor, orders) = start_supervisor(&dir, &cgroup, image, lifetime)?;
        await_ready(&mut supervisor, &dir)?;
        let record = Record { name, supervisor: supervisor.id(), cgroup: cgroup.path().to_owned(), hosts };
        record.write(&dir)?;
        let supervisor = (lifetime == Lifetime::Attached).then_some(supervisor);
        Ok(Self::assemble(dir, record, Arc::new(orders), supervisor))
    }

    fn assemble(dir: PathBuf, record: Record, orders: Arc<Orders>, supervisor: Option<Child>) -> Self {
        let cgroup = Cgroup::at(record.cgroup.clone());
        let host = |host: &HostRecord| {
            Host::new(&host.name, &host.address, dir.join(&host.name), cgroup.child(&host.name), &orders)
        };
        let hosts = record.hosts.iter().map(host).collect();
        Self { record, dir, hosts, orders, supervisor }
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        // Wait even if this fails: the supervisor may already be exiting.
        let told = self.orders.send("end");
        let gone = wait::until("the test cluster to be destroyed", END_LIMIT, || {
            Ok(if self.dir.exists() {
                Seen::Instead(format!("{} still exists", self.dir.display()))
            } else {
                Seen::Done(())
            })
        });
        if let Some(mut supervisor) = self.supervisor.take() {
            // The supervisor removes its directory last, so it is stuck if that remains.
            if gone.is_err() {
                supervisor.kill().context("cannot kill the supervisor")?;
            }
            supervisor.wait().context("cannot wait for the supervisor")?;
        }
        gone.and(told)
    }
}

impl Drop for TestCluster {
    #[allow(clippy::print_stderr, reason = "`drop` cannot return an error")]
    fn drop(&mut self) {
        if self.supervisor.is_some()
            && let Err(error) = self.finish()
        {
            eprintln!("cannot destroy the test cluster {}: {error:#}", self.record.name);
        }
    }
}

/// Returns a unique cluster name.
fn name_for(lifetime: Lifetime) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(1);
    match lifetime {
        Lifetime::Detached => format!("testhost{}", std::env::var(DETACHED_NUMBER).unwrap_or_default()),
        Lifetime::Attached => {
            format!("{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed))
        }
    }
}

/// Starts the supervisor in new namespaces and a new session, so that Ctrl-C does not reach it.
fn start_supervisor(
    dir: &Path,
    cgroup: &Cgroup,
    image: &Image,
    lifetime: Lifetime,
) -> anyhow::Result<(Child, Orders)> {
    let script = dir.join("supervisor.sh");
    fs::write(&script, include_str!("test_cluster/supervisor.sh"))
        .context("cannot write the supervisor's script")?;
    let mut command = process::command(&[
        "setsid",
        "unshare",
        "--mount",
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "--propagation=private",
        "bash",
    ])?;
    command
        .arg(script)
        .env("WORLD", dir)
        .env("CGROUPS", cgroup.path())
        .env("IMAGE", image.dir())
        .stdout(Stdio::piped())
        .stderr(File::create(dir.join("supervisor.log")).context("cannot create the supervisor's log")?);
    match lifetime {
        Lifetime::Attached => {
            let mut child = command.stdin(Stdio::piped()).spawn().context("cannot start the supervisor")?;
            let stdin = child.stdin.take().context("the supervisor has no standard input")?;
            Ok((child, Orders::pipe(stdin)))
        }
        Lifetime::Detached => {
            let orders = Orders::fifo(dir)?;
            // Also opened for writing, so that the supervisor never sees EOF.
            let stdin = OpenOptions::new().read(true).write(true).open(commands::fifo_path(dir))?;
            Ok((command.stdin(stdin).spawn().context("cannot start the supervisor")?, orders))
        }
    }
}

fn await_ready(supervisor: &mut Child, dir: &Path) -> anyhow::Result<()> {
    let stdout = supervisor.stdout.take().context("the supervisor has no standard output")?;
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line).context("cannot read from the supervisor")?;
    if line.trim_end() == "ready" {
        return Ok(());
    }
    let log = fs::read_to_string(dir.join("supervisor.log")).unwrap_or_default();
    anyhow::bail!("the supervisor did not start: {} {}", line.trim_end(), log.trim_end())
}
