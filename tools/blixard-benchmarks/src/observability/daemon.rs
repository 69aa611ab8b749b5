//! A real daemon with sleeping VMs: the time of a scrape, and its memory with and without monitoring.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use blixard_e2e::fixture::{self, Fixture};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::step;

use super::http::Client;
use super::{COLLECTOR, Size, add_times};
use crate::Outcome;
use crate::on_host::resident_megabytes;
use crate::outcome::{Better, Limit, NO_LIMIT, median};

const SCRAPE_LIMIT_MS: f64 = 100.0;
const MEMORY_LIMIT_MB: f64 = 5.0;
/// How long the daemon is idle before its memory is read.
const IDLE: Duration = Duration::from_secs(3);
/// Longer than the daemon reuses a measurement.
const PAUSE: Duration = Duration::from_millis(1100);

/// Each VM requests a core, as mostly idle guests do.
const CONFIG: &str =
    "[node]\nname = \"bench\"\n[host]\ncpu_overcommit = 200\n[api]\nlisten = \"127.0.0.1:7443\"\n";
const MONITORING: &str = r#"
[metrics]
listen = "127.0.0.1:9440"
[tracing]
endpoint = "http://127.0.0.1:4317"
[web]
listen = "127.0.0.1:7480"
"#;
const POLICY: &str =
    r"{ outputs = _: { blixard.cluster = { tenants.default = { }; users.ops.admin = true; }; }; }";
const SPANS: &str = "/run/spans";

struct Daemon<'a> {
    host: &'a Host,
    token: &'a str,
    flake: String,
    vms: u32,
}

pub(super) fn measure(
    host: &Host,
    binaries: &Binaries,
    size: &Size,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    host.install_blixard_with(binaries, CONFIG)?;
    host.copy_in(&binaries.writers.with_file_name(COLLECTOR), &format!("/usr/local/bin/{COLLECTOR}"), 0o755)?;
    host.shell(&format!("systemd-run --property=StandardOutput=append:{SPANS} {COLLECTOR} 127.0.0.1:4317"))?;
    host.write("/root/policy/flake.nix", POLICY, 0o644)?;
    host.run_ok(&["blixard", "cluster", "apply", "/root/policy"])?;
    let token = host.run_ok(&["blixard", "token", "create", "ops", "--address", "127.0.0.1:7443"])?;

    Daemon::deploy(host, token.trim(), size.idle_vms)?.add_memory(size, MEMORY_LIMIT_MB, outcome)?;
    let daemon = Daemon::deploy(host, token.trim(), size.scraped_vms)?;
    daemon.add_memory(size, NO_LIMIT, outcome)?;
    daemon.restart(MONITORING)?;
    let scrape = |_| {
        std::thread::sleep(PAUSE);
        daemon.scrape()
    };
    let times = (0..size.rounds).map(scrape).collect::<anyhow::Result<_>>()?;
    add_times(outcome, &format!("scrape of {} VMs", daemon.vms), times, SCRAPE_LIMIT_MS);
    Ok(())
}

impl<'a> Daemon<'a> {
    fn deploy(host: &'a Host, token: &'a str, vms: u32) -> anyhow::Result<Self> {
        let flake = fixture::prepare(host, Fixture::Sleepers(vms))?;
        host.run_ok(&["blixard", "deploy", &flake])?;
        Ok(Self { host, token, flake, vms })
    }

    fn add_memory(&self, size: &Size, must: f64, outcome: &mut Outcome) -> anyhow::Result<()> {
        let mut differences = Vec::new();
        for _ in 0..size.restarts {
            self.restart("")?;
            let without = self.idle_megabytes()?;
            self.restart(MONITORING)?;
            self.use_monitoring()?;
            let with = self.idle_megabytes()?;
            step::say(&format!("{} VMs: {with:.1} MB with monitoring, {without:.1} MB without", self.vms));
            differences.push(with - without);
        }
        let (metric, ours) =
            (format!("added idle memory, {} VMs", self.vms), median(differences).context("no rounds")?);
        outcome.add_limit(&Limit { metric: &metric, unit: "MB", ours, must }, Better::Lower);
        Ok(())
    }

    /// Restarts the daemon with additional settings. The deployment changes nothing, but is traced and waits for the VMs.
    fn restart(&self, settings: &str) -> anyhow::Result<()> {
        self.host.write("/etc/blixard/blixardd.toml", format!("{CONFIG}{settings}"), 0o644)?;
        self.host.shell(&format!("systemctl restart blixardd; truncate --size=0 {SPANS}"))?;
        self.host.run_ok(&["blixard", "deploy", &self.flake]).map(drop)
    }

    fn client(&self, origin: &'static str) -> Client<'_> {
        Client { host: Some(self.host), origin, cookies: "/run/cookies" }
    }

    fn use_monitoring(&self) -> anyhow::Result<()> {
        self.host.await_success(&format!("test -s {SPANS}"))?;
        self.host.run_ok(&["blixard", "top"])?;
        let dashboard = self.client("http://127.0.0.1:7480");
        dashboard.log_in(self.token)?;
        for path in ["/", "/vms", "/vms/default/sleeper-1"] {
            ensure!(dashboard.get(path)?.body.contains("sleeper-1"), "{path} does not show the VM sleeper-1");
            self.scrape()?;
        }
        Ok(())
    }

    /// Returns the time in milliseconds.
    fn scrape(&self) -> anyhow::Result<f64> {
        let page = self.client("http://127.0.0.1:9440").get("/metrics")?;
        let measured =
            page.body.lines().filter(|line| line.starts_with("blixard_vm_cpu_seconds_total{")).count();
        ensure!(
            measured == self.vms as usize,
            "the scrape has the CPU time of {measured} of {} VMs",
            self.vms
        );
        Ok(page.took_ms)
    }

    fn idle_megabytes(&self) -> anyhow::Result<f64> {
        std::thread::sleep(IDLE);
        resident_megabytes(
            &self.host.shell("cat /proc/$(systemctl show --value --property=MainPID blixardd)/status")?,
        )
    }
}
