//! A handle to one test host. The test cluster owns the host itself.
//!
//! Commands run as root in the namespaces of the host's PID 1, with a clean environment and a timeout.
//!
//! ```text
//! down ──boot──▶ booting ──▶ up ──kill (a crash) or shutdown──▶ down
//! ```

pub(crate) mod install;
mod query;

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;

use crate::process::{self, Output};
use crate::test_cluster::{Cgroup, Orders};
use crate::wait::{self, Seen};

pub use install::Binaries;

const BOOT_LIMIT: Duration = Duration::from_mins(3);
const SHUTDOWN_LIMIT: Duration = Duration::from_mins(2);
/// Default command timeout. `run_within` takes another.
const COMMAND_LIMIT: Duration = Duration::from_mins(5);
/// The first two directories exist only on NixOS.
const PATH: &str = "PATH=/run/wrappers/bin:/run/current-system/sw/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A host of a test cluster.
#[derive(Debug, Clone)]
pub struct Host {
    name: String,
    address: String,
    dir: PathBuf,
    cgroup: Cgroup,
    orders: Arc<Orders>,
}

impl Host {
    pub(crate) fn new(name: &str, address: &str, dir: PathBuf, cgroup: Cgroup, orders: &Arc<Orders>) -> Self {
        Self { name: name.to_owned(), address: address.to_owned(), dir, cgroup, orders: Arc::clone(orders) }
    }

    /// The host name, which the cluster's other hosts can resolve.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The host's address on the bridge.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The bridge's end of the host's veth pair.
    pub(crate) fn wire(&self) -> String {
        format!("vb-{}", self.name)
    }

    /// The path of one of the host's cgroups, as seen from this machine.
    pub(crate) fn group(&self, below: &str) -> PathBuf {
        self.cgroup.below(&format!("payload/{below}"))
    }

    /// Runs a command. A non-zero exit status is not an error.
    pub fn run(&self, argv: &[&str]) -> anyhow::Result<Output> {
        self.run_within(COMMAND_LIMIT, argv, &[])
    }

    /// Runs a command and returns its standard output. On failure, the error contains all of its output.
    pub fn run_ok(&self, argv: &[&str]) -> anyhow::Result<String> {
        self.run(argv)?.ok()
    }

    /// Runs a shell script with `set -euo pipefail`, like [`Host::run_ok`].
    pub fn shell(&self, script: &str) -> anyhow::Result<String> {
        self.shell_within(COMMAND_LIMIT, script)?.ok()
    }

    /// Like [`Host::shell`] with another timeout, but a non-zero exit status is not an error.
    pub fn shell_within(&self, limit: Duration, script: &str) -> anyhow::Result<Output> {
        self.run_within(limit, &["bash", "-euo", "pipefail", "-c", script], &[])
    }

    /// Runs a shell script repeatedly until it succeeds, for at most two minutes, and returns its output.
    pub fn await_success(&self, script: &str) -> anyhow::Result<String> {
        let what = format!("`{script}` to succeed on {}", self.name());
        wait::for_success(&what, Duration::from_mins(2), || self.shell(script))
    }

    /// Runs a command with the given standard input. On timeout it is killed, with exit status 124.
    pub fn run_within(&self, limit: Duration, argv: &[&str], input: &[u8]) -> anyhow::Result<Output> {
        let limit = format!("{:.3}", limit.as_secs_f64());
        let timeout = ["timeout", "--kill-after=5", &limit].map(str::to_owned);
        let whole = [timeout.to_vec(), self.enter(&[], argv)?].concat();
        process::capture(&whole, &self.shown(argv), input)
    }

    /// Runs a command on the caller's terminal, without a timeout.
    pub fn attach(&self, argv: &[&str]) -> anyhow::Result<ExitStatus> {
        let term = format!("TERM={}", std::env::var("TERM").unwrap_or_else(|_| "dumb".to_owned()));
        process::attach(&self.enter(&[&term], argv)?, &self.shown(argv))
    }

    /// Starts `blixard ui` on the host, but on this machine's network, and returns its link. It ends with the host.
    pub fn open_dashboard(&self) -> anyhow::Result<String> {
        let script = "setsid --fork blixard ui --no-open </dev/null >/run/dashboard-link 2>&1";
        let mut argv = self.enter(&[], &["sh", "-c", script])?;
        argv.retain(|argument| argument != "--net");
        process::capture(&argv, script, &[])?.ok()?;
        let link = self.await_success("cat /run/dashboard-link >&2; grep ^http /run/dashboard-link")?;
        Ok(link.trim().to_owned())
    }

    /// Writes a file on the host, creating its parent directories.
    pub fn write(&self, path: &str, bytes: impl AsRef<[u8]>, mode: u32) -> anyhow::Result<()> {
        let script =
            r#"mkdir -p "$(dirname "$1")"; cat >"$1.new"; chmod "$2" "$1.new"; mv -fT "$1.new" "$1""#;
        let argv = ["sh", "-euc", script, "write", path, &format!("{mode:o}")];
        let output = self.run_within(COMMAND_LIMIT, &argv, bytes.as_ref())?;
        output.ok().map(drop).with_context(|| format!("cannot write {path} on {}", self.name))
    }

    /// Translates a path on the host into one on this machine. Fails if the host is down.
    pub fn see(&self, path: &str) -> anyhow::Result<PathBuf> {
        let leader = self.leader().with_context(|| format!("{} is down", self.name))?;
        Ok(PathBuf::from(format!("/proc/{leader}/root{path}")))
    }

    /// Copies a local file to the host.
    pub fn copy_in(&self, from: &Path, to: &str, mode: u32) -> anyhow::Result<()> {
        let bytes = std::fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
        self.write(to, bytes, mode)
    }

    /// Returns a unit's journal for all boots.
    pub fn journal(&self, unit: &str) -> anyhow::Result<String> {
        self.sync_journal()?;
        self.run_ok(&["journalctl", "--no-pager", "--output=short-precise", "--unit", unit])
    }

    /// Waits until journald has stored everything logged so far. Logging is asynchronous.
    pub(crate) fn sync_journal(&self) -> anyhow::Result<()> {
        self.run_ok(&["journalctl", "--sync"]).map(drop)
    }

    /// Like [`Self::shell`], but retries: `find` fails if a directory is removed while it runs.
    pub(crate) fn look(&self, script: &str) -> anyhow::Result<String> {
        wait::for_success("the script to succeed", Duration::from_secs(30), || self.shell(script))
    }

    /// Simulates a crash by killing all of the host's processes. Its disk is kept.
    pub fn kill(&self) -> anyhow::Result<()> {
        self.cgroup.kill()
    }

    /// Whether the host has a PID 1.
    pub fn is_up(&self) -> bool {
        self.leader().is_some()
    }

    /// Signals the host's PID 1 from outside its namespace, where the kernel does not filter signals.
    pub fn signal_init(&self, signal: &str) -> anyhow::Result<()> {
        let init = self.leader().with_context(|| format!("{} is down", self.name))?;
        process::run(&["kill", "--signal", signal, &init.to_string()]).map(drop)
    }

    /// Shuts the host down gracefully.
    pub fn shutdown(&self) -> anyhow::Result<()> {
        self.run_ok(&["systemctl", "poweroff"])?;
        self.cgroup.wait_until_empty(SHUTDOWN_LIMIT)
    }

    /// Boots the host from its existing disk after a crash or a shutdown.
    pub fn boot(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.cgroup.is_populated(), "{} is already running", self.name);
        self.cgroup.renew()?;
        self.order_boot()?;
        self.wait_until_up()
    }

    pub(crate) fn order_boot(&self) -> anyhow::Result<()> {
        self.orders.send(&format!("boot {}", self.name))
    }

    pub(crate) fn wait_until_up(&self) -> anyhow::Result<()> {
        wait::until(&format!("{} to boot", self.name), BOOT_LIMIT, || self.look_at_boot())
            .with_context(|| format!("console output:\n{}", self.console_tail()))
    }

    fn look_at_boot(&self) -> anyhow::Result<Seen<()>> {
        if self.leader().is_none() {
            return Ok(Seen::Instead("no PID 1".to_owned()));
        }
        let state = self.run(&["systemctl", "is-system-running"])?;
        Ok(match state.stdout.trim_end() {
            "running" | "degraded" => Seen::Done(()),
            other => Seen::Instead(format!("{other} {}", state.stderr.trim_end())),
        })
    }

    fn console_tail(&self) -> String {
        let console = std::fs::read(self.dir.join("console.log")).unwrap_or_default();
        let console = String::from_utf8_lossy(&console);
        let lines: Vec<&str> = console.lines().collect();
        lines.get(lines.len().saturating_sub(20)..).unwrap_or_default().join("\n")
    }

    /// Returns the outer PID of the host's PID 1, which is alone in `init.scope` once systemd has started.
    fn leader(&self) -> Option<u32> {
        self.cgroup.processes("payload/init.scope").into_iter().find(|process| {
            std::fs::read_to_string(format!("/proc/{process}/status")).is_ok_and(|status| {
                status
                    .lines()
                    .any(|line| line.starts_with("NSpid:") && line.split_whitespace().last() == Some("1"))
            })
        })
    }

    /// Returns the command line that runs `argv` on the host.
    fn enter(&self, environment: &[&str], argv: &[&str]) -> anyhow::Result<Vec<String>> {
        let leader = self.leader().with_context(|| format!("{} is down", self.name))?.to_string();
        let coverage =
            std::env::var_os("BLIXARD_COVERAGE_DIR").map(|_| "LLVM_PROFILE_FILE=/dev/coverage/%m%c.profraw");
        let namespaces = ["--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root", "--wd"];
        Ok([
            &["nsenter", "--target", &leader],
            &namespaces[..],
            &["--", "env", "--ignore-environment", "--chdir=/root", PATH, "HOME=/root", "LANG=C.UTF-8"],
            coverage.as_slice(),
            environment,
            argv,
        ]
        .concat()
        .into_iter()
        .map(str::to_owned)
        .collect())
    }

    /// Returns a command prefix with which external programs can run commands on the host.
    pub(crate) fn entrance(&self) -> anyhow::Result<Vec<String>> {
        self.enter(&[], &[])
    }

    /// Returns the file that crashes the host when an external program writes `1` to it.
    pub(crate) fn end_file(&self) -> PathBuf {
        self.cgroup.below("cgroup.kill")
    }

    fn shown(&self, argv: &[&str]) -> String {
        format!("{}: {}", self.name, argv.join(" "))
    }
}
