//! Metrics, alerts and traces of a cluster, with a real Prometheus and an OTLP receiver.

mod prometheus;
mod traces;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Context;
use super::cluster::{Kind, await_ready, init, join_with, text};
use crate::host::Host;
use crate::runners::{self, Runner, pinned_to};
use crate::tap_guest::{self, PORT, SERVER};
use prometheus::Prometheus;

const METRICS_PORT: u16 = 9440;
const TOKEN_FILE: &str = "/etc/blixard/metrics-token";
const TOKEN: &str = "token-of-the-scenario";
/// The VM `busy` uses a whole core while this file exists on its host.
const LOAD_FILE: &str = "/usr/local/lib/load";
/// The dashboard and the alerts also use the metrics of quotas, of scheduled backups and of the ingress.
const POLICY: &str = r#"{ outputs = _: { blixard.cluster = {
    tenants.shop.quota.vms = 5;
    ingress.certificates."web.test".secret = "pem";
    users.worker = { admin = true; logins = [ "root@n3" ]; };
    backupRepositories.default.local = { url = "/srv/volumes"; secret = "restic"; };
    backup = { repository = { url = "/srv/cluster"; secret = "restic"; }; schedule.cron = "0 0 29 2 *"; };
}; }; }"#;
const BACKED_UP: &str = r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 1; } ];
    backup = { to = "local"; schedule.cron = "0 0 29 2 *"; };"#;

struct Nodes<'a> {
    /// Has every role, and runs Prometheus and the OTLP receiver.
    builder: &'a Host,
    /// Only a server.
    witness: &'a Host,
    /// Only a host.
    worker: &'a Host,
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (binaries, programs) = (context.binaries()?, prometheus::download()?);
    let [builder, witness, worker] = &context.hosts()?;
    let nodes = Nodes { builder, witness, worker };
    let settings = format!(
        "[metrics]\nlisten = \"[::]:{METRICS_PORT}\"\ntoken_file = \"{TOKEN_FILE}\"\nvm_labels = [\"team\"]\n[tracing]\nendpoint = \"{}\"\n",
        traces::start_receiver(builder, &binaries)?
    );
    for host in nodes.all() {
        host.write(TOKEN_FILE, format!("{TOKEN}\n"), 0o600)?;
    }
    init(builder, &binaries, Kind::AllRoles, &format!("{settings}[ingress]\nenable = true\n"))?;
    for (host, kind) in [(witness, Kind::Witness), (worker, Kind::Host)] {
        join_with(host, &binaries, builder, kind, &settings)?;
    }
    await_ready(builder, worker)?;
    tap_guest::install(worker)?;
    builder.write("/root/policy/flake.nix", POLICY, 0o644)?;
    builder.shell(
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=web -addext subjectAltName=DNS:web.test -keyout - | blixard secret set pem",
    )?;
    builder.shell("echo password | blixard secret set restic; blixard cluster apply /root/policy")?;
    let prometheus = Prometheus::start(builder, &programs)?;

    traces::deployment_is_one_trace(&nodes)?;
    endpoints_need_token_and_are_valid(&nodes)?;
    prometheus.await_value("sum(up) == 3")?;
    counters_follow_load(&nodes, &prometheus)?;
    traces::update_and_failures_are_traced(&nodes)?;
    traces::broken_collector_delays_nothing(&nodes)?;

    backup_time_survives_restart(builder)?;
    killed_host_fires_alert(&nodes, &prometheus)?;
    prometheus.check_shipped_queries()?;

    builder.run_ok(&["blixard", "cluster", "failover", "pause"])?;
    witness.kill()?;
    prometheus.await_value(&format!("blixard_node_up{{node=\"{}\"}} == 0", witness.name())).map(drop)
}

impl Nodes<'_> {
    fn all(&self) -> [&Host; 3] {
        [self.builder, self.witness, self.worker]
    }

    /// Writes a flake with `busy` on the builder and `web` on the worker. `web` first runs the commands `prelude`.
    fn flake(&self, prelude: &str) -> anyhow::Result<&'static str> {
        let spec = format!(
            r#"{} identity = {{ }}; network = {{ }}; ports.http = {{ port = 80; publish = {PORT}; domains = [ "web.test" ]; }}; restart.burst = 1;
            health = {{ activeForMs = 0; checks = [ {{ kind = "http"; port = 80; path = "/"; }} ]; }};"#,
            pinned_to(self.worker)
        );
        let (serve, spin) = (
            format!("{prelude}; exec perl {SERVER} one"),
            format!("while :; do [ -e {LOAD_FILE} ] || sleep 1; done"),
        );
        let web = Runner { name: "web", build: "", script: &serve, spec: &spec };
        let busy =
            Runner { name: "busy", build: "", script: &spin, spec: &(pinned_to(self.builder) + BACKED_UP) };
        runners::write(self.builder, &[web, busy])
    }
}

fn endpoints_need_token_and_are_valid(nodes: &Nodes<'_>) -> anyhow::Result<()> {
    for host in nodes.all() {
        let url = format!("http://{}:{METRICS_PORT}", host.address());
        for (path, credentials) in [("metrics", ""), ("targets", ""), ("metrics", "--oauth2-bearer wrong")] {
            let status = nodes
                .builder
                .shell(&format!("curl -sS -o /dev/null -w '%{{http_code}}' {credentials} {url}/{path}"))?;
            ensure!(status == "401", "{url}/{path} returned {status} without the token");
        }
        let get = format!("curl -fsS --oauth2-bearer {TOKEN} {url}");
        nodes.builder.shell(&format!("{get}/metrics | promtool check metrics"))?;
        let targets = nodes.builder.shell(&format!("{get}/targets"))?;
        let is_listed = |node: &Host| targets.contains(&format!("\"{}:{METRICS_PORT}\"", node.address()));
        ensure!(nodes.all().into_iter().all(is_listed), "{url}/targets lacks a node: {targets}");
    }
    Ok(())
}

fn counters_follow_load(nodes: &Nodes<'_>, prometheus: &Prometheus<'_>) -> anyhow::Result<()> {
    let cpu = |vm: &str| format!("blixard_vm_cpu_seconds_total{{vm=\"{vm}\"}}");
    let network =
        |direction: &str| format!("blixard_vm_network_bytes_total{{vm=\"web\",direction=\"{direction}\"}}");
    let (busy, idle) = (prometheus.await_value(&cpu("busy"))?, prometheus.await_value(&cpu("web"))?);
    nodes.builder.write(LOAD_FILE, "", 0o644)?;

    // The requests are far larger than the responses, which distinguishes the directions.
    nodes.worker.await_success(&format!("curl -fsS --max-time 2 localhost:{PORT}"))?;
    nodes
        .worker
        .shell(&format!("curl -fsS -H 'Padding: {}' 'localhost:{PORT}/?[1-100]'", "x".repeat(1000)))?;
    let received = prometheus.await_value(&format!("{} > 100000", network("receive")))?;
    let sent = prometheus.await_value(&network("transmit"))?;
    ensure!(sent > 5000.0 && sent < received / 2.0, "web received {received} bytes and sent {sent}");

    prometheus.await_value(&format!("{} > {busy} + 2", cpu("busy")))?;
    let idle = prometheus.await_value(&cpu("web"))? - idle;
    ensure!(idle < 1.0, "the nearly idle VM used {idle} s of CPU time");
    top_shows_load(nodes)?;
    nodes
        .builder
        .shell(&format!("rm {LOAD_FILE}; systemctl kill --signal=KILL blixard-vm-default-busy-run"))?;
    prometheus.await_value(r#"blixard_vm_restarts_total{vm="busy"} == 1"#).map(drop)
}

/// The worker forwards the call to a server, which asks both hosts.
fn top_shows_load(nodes: &Nodes<'_>) -> anyhow::Result<()> {
    let top: Value = serde_json::from_str(&nodes.worker.run_ok(&["blixard", "top", "--json"])?)?;
    let measured = |vm: &str, host: &Host, key: &str| {
        let mut vms = top.get("vms").and_then(Value::as_array).into_iter().flatten();
        let row = vms.find(|row| text(row, "vm").ends_with(vm) && text(row, "node") == host.name());
        row.and_then(|row| row.get(key)?.as_f64()).with_context(|| format!("top has no {key} of {vm}: {top}"))
    };
    let cores = measured("busy", nodes.builder, "cpuCores")?;
    ensure!((0.05..1.5).contains(&cores), "a busy loop uses {cores} cores: {top}");
    ensure!(measured("web", nodes.worker, "memoryUsedBytes")? > 100_000.0, "web uses no memory: {top}");
    Ok(())
}

fn backup_time_survives_restart(server: &Host) -> anyhow::Result<()> {
    server.shell("blixard cluster backup /root/backup --unencrypted; systemctl restart blixardd")?;
    let scrape = format!("curl -fsS --oauth2-bearer {TOKEN} localhost:{METRICS_PORT}/metrics");
    server
        .await_success(&format!("{scrape} | grep '^blixard_backup_last_timestamp_seconds.* [1-9]'"))
        .map(drop)
}

fn killed_host_fires_alert(nodes: &Nodes<'_>, prometheus: &Prometheus<'_>) -> anyhow::Result<()> {
    let name = nodes.worker.name();
    prometheus.await_value(r#"absent(ALERTS{severity="critical"})"#)?;
    nodes.worker.kill()?;
    for condition in [
        &format!(r#"ALERTS{{alertname="BlixardNodeDown",alertstate="firing",node="{name}"}}"#),
        r#"count(ALERTS{severity="critical"}) == 1"#,
        // The dead node remains a target.
        &format!(r#"ALERTS{{alertname="BlixardScrapeFailing",instance="{name}"}}"#),
        r#"ALERTS{alertname="BlixardVmUnhealthy",vm="web"}"#,
        r#"ALERTS{alertname="BlixardDeploymentFailed"}"#,
    ] {
        prometheus.await_value(condition)?;
    }
    Ok(())
}
