//! Shared setup for the closure transfer scenarios in the submodules. They use `blixard-closure-lab`, which runs the
//! daemon's own server, fetcher and importer against peers given by address.

pub(super) mod corrupt_peer;
pub(super) mod delta_transfer;
pub(super) mod disk_use;
pub(super) mod faults;
pub(super) mod relay_transfer;
pub(super) mod remote_host_fetches;
pub(super) mod transfer_limits;

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use crate::host::Host;
use crate::process::Output;
use crate::wait::{self, Seen};

const LAB: &str = "/usr/local/bin/blixard-closure-lab";
const ROOT: &str = "/nix/var/nix/gcroots/blixard/vms/default/lab/1";
/// Output of the latest background fetch. The journal would lag and would include earlier fetches.
const FETCH_OUTPUT: &str = "/run/fetch.log";
const SERVES_LIMIT: Duration = Duration::from_mins(1);

/// Hosts with `blixard-closure-lab`. All but the last have the closure.
struct Lab {
    hosts: Vec<Host>,
    /// The closure's root and its reference.
    root: String,
    reference: String,
}

/// The size of a generated closure.
struct ClosureSize {
    paths: u32,
    bytes: u64,
}

impl Lab {
    /// Boots the hosts and creates the closure on all but the last.
    fn start(context: &mut Context, hosts: usize, made: &ClosureSize) -> anyhow::Result<Self> {
        let binaries = context.binaries()?;
        let hosts = context.test_cluster(hosts)?.hosts().to_vec();
        let (_, sources) = hosts.split_last().context("no hosts")?;
        for host in &hosts {
            host.copy_in(&binaries.closure_lab, LAB, 0o755)?;
        }
        let mut root = String::new();
        for host in sources {
            let ClosureSize { paths, bytes } = made;
            let make = format!("{LAB} make --name lab --paths {paths} --bytes {bytes} --root {ROOT}");
            host.shell(&make)?.trim().clone_into(&mut root);
        }
        let first = sources.first().context("no source host")?;
        let reference = first.run_ok(&[LAB, "reference", &root])?.trim().to_owned();
        Ok(Self { hosts, root, reference })
    }

    fn source(&self, index: usize) -> anyhow::Result<&Host> {
        self.hosts.get(index).context("no such host")
    }

    /// The host that fetches the closure.
    fn target(&self) -> anyhow::Result<&Host> {
        self.hosts.last().context("no hosts")
    }

    /// Starts a server in the unit `lab-<port>` and returns its address.
    fn serve(host: &Host, port: u16, options: &str) -> anyhow::Result<String> {
        let address = format!("{}:{port}", host.address());
        let unit = format!("lab-{port}");
        host.shell(&format!(
            "systemd-run --quiet --collect --unit={unit} {LAB} serve --listen {address} {options}"
        ))?;
        host.await_success(&format!("ss --listening --tcp --numeric | grep -F {address}"))?;
        Ok(address)
    }

    /// The command that fetches from these peers.
    fn fetch_command(&self, peers: &[&str], options: &str) -> String {
        let peers: Vec<String> = peers.iter().map(|peer| format!("--peer {peer}")).collect();
        format!("{LAB} fetch --closure '{}' {} {options}", self.reference, peers.join(" "))
    }

    fn fetch(&self, peers: &[&str], options: &str) -> anyhow::Result<Output> {
        self.target()?.run(&["bash", "-c", &self.fetch_command(peers, options)])
    }

    /// Starts a fetch in the background.
    fn start_fetch(&self, peers: &[&str], options: &str) -> anyhow::Result<()> {
        let command = self.fetch_command(peers, &format!("--progress {options}"));
        let run = format!(
            "systemctl stop fetch 2>/dev/null || true
             : > {FETCH_OUTPUT}
             systemd-run --quiet --collect --unit=fetch --property=StandardOutput=append:{FETCH_OUTPUT} {command}"
        );
        self.target()?.shell(&run).map(drop)
    }

    fn fetch_output(&self) -> anyhow::Result<String> {
        self.target()?.run_ok(&["cat", FETCH_OUTPUT])
    }

    /// Waits until the background fetch prints a matching line, and returns all of its output.
    fn await_line(&self, what: &str, wanted: impl Fn(&str) -> bool) -> anyhow::Result<String> {
        wait::until(what, Duration::from_mins(5), || {
            let printed = self.fetch_output()?;
            if printed.lines().any(&wanted) {
                return Ok(Seen::Done(printed));
            }
            ensure!(
                !printed.lines().any(is_final_line),
                "the fetch ended while waiting for {what}: {printed}"
            );
            Ok(Seen::Instead(printed))
        })
    }

    /// Waits until this many paths have been received.
    fn wait_for_paths(&self, paths: u32) -> anyhow::Result<()> {
        let landed = |line: &str| line.split_once(" of ")?.0.parse::<u32>().ok();
        self.await_line(&format!("{paths} paths to arrive"), |line| landed(line) >= Some(paths)).map(drop)
    }

    /// Waits for the background fetch to exit and returns its output.
    fn fetched(&self) -> anyhow::Result<String> {
        self.await_line("the fetch to end", is_final_line)?;
        self.await_no_process()?;
        self.fetch_output()
    }

    /// A running importer protects its paths from garbage collection.
    fn await_no_process(&self) -> anyhow::Result<()> {
        self.target()?.await_no_output(SERVES_LIMIT, "pgrep blixard-closure || true")
    }

    /// Checks that the whole closure is valid on the target, with the right contents.
    fn check_complete(&self) -> anyhow::Result<()> {
        let target = self.target()?;
        target.run_ok(&["nix-store", "--query", "--requisites", &self.root])?;
        let reference = target.run_ok(&[LAB, "reference", &self.root])?;
        ensure!(reference.trim() == self.reference, "a different closure arrived: {reference}");
        self.check_clean()
    }

    /// Checks that no path of the closure is registered.
    fn check_absent(&self) -> anyhow::Result<()> {
        let valid = self.target()?.shell("nix-store --dump-db | grep -c -- '-lab' || true")?;
        ensure!(valid.trim() == "0", "{} lines of the Nix database mention the closure", valid.trim());
        self.check_clean()
    }

    /// Checks that the store verifies and has no unfinished trees.
    fn check_clean(&self) -> anyhow::Result<()> {
        let target = self.target()?;
        target.run_ok(&["nix-store", "--verify", "--check-contents"]).context("the store is corrupt")?;
        let unfinished = target.shell("ls /nix/store | grep -F .tmp- || true")?;
        ensure!(unfinished.is_empty(), "unfinished trees are left: {unfinished}");
        Ok(())
    }

    /// Deletes the closure and its leftovers from the target.
    fn forget(&self) -> anyhow::Result<()> {
        self.target()?.shell(&format!("rm -f {ROOT}; nix-store --gc >/dev/null 2>&1")).map(drop)
    }
}

/// Whether this is the final line of a fetch. It may follow an unfinished line of the failed importer.
fn is_final_line(line: &str) -> bool {
    line.starts_with("fetched") || line.contains("not fetched: ")
}

/// Sends a signal to all processes of a unit.
fn signal(host: &Host, unit: &str, signal: &str) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "kill", "--signal", signal, unit]).map(drop)
}
