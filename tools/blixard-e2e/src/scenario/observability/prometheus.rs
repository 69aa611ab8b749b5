//! Debian's Prometheus on a test host, with the alert rules and the Grafana queries that Blixard ships.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{METRICS_PORT, TOKEN_FILE};
use crate::host::Host;
use crate::scenario::cluster::text;
use crate::wait::{self, Seen};
use crate::{Workspace, process};

/// Covers the detection of a dead host, and the 30 s for which its alert is pending.
const LIMIT: Duration = Duration::from_secs(90);
const ADDRESS: &str = "127.0.0.1:9090";
const RULES: &str = "alerts.yml";
const RULE_TESTS: &str = "alerts-test.yml";

/// Unpacks Debian's packages into the target directory, once, and returns the directory of their programs. Installing
/// them would start a service on this machine.
pub(super) fn download() -> anyhow::Result<PathBuf> {
    // From Debian 13 on, promtool is a separate package.
    const SCRIPT: &str = r#"cd "$1"
        for name in prometheus promtool; do
            [ -e usr/bin/$name ] || { apt-get download $name; dpkg-deb -x "$name"_*.deb .; }
        done"#;
    let workspace = Workspace::here()?;
    let programs = workspace.target().join("prometheus");
    if !programs.exists() {
        let unpacked = tempfile::tempdir_in(workspace.target())?;
        process::run(&["sh", "-euc", SCRIPT, "download", &unpacked.path().display().to_string()])
            .context("cannot download Debian's Prometheus; run `apt-get update`")?;
        let moved = std::fs::rename(unpacked.path().join("usr/bin"), &programs);
        // A concurrent run may have been faster.
        if !programs.exists() {
            moved.with_context(|| format!("cannot create {}", programs.display()))?;
        }
    }
    Ok(programs)
}

fn shipped(name: &str) -> anyhow::Result<String> {
    let path = Workspace::here()?.root().join("modules/monitoring").join(name);
    std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

pub(super) struct Prometheus<'a>(&'a Host);

impl<'a> Prometheus<'a> {
    /// Tests the rules, and starts a Prometheus that knows only the `/targets` of its own host.
    pub(super) fn start(host: &'a Host, programs: &Path) -> anyhow::Result<Self> {
        for name in ["prometheus", "promtool"] {
            host.copy_in(&programs.join(name), &format!("/usr/local/bin/{name}"), 0o755)?;
        }
        for name in [RULES, RULE_TESTS] {
            host.write(&format!("/etc/prometheus/{name}"), shipped(name)?, 0o644)?;
        }
        // As in docs/manual/monitoring.md.
        let basic_auth = json!({ "username": "prometheus", "password_file": TOKEN_FILE });
        let url = format!("http://{}:{METRICS_PORT}/targets", host.address());
        let discovery = json!({ "url": url, "refresh_interval": "2s", "basic_auth": basic_auth });
        let config = json!({
            "global": { "scrape_interval": "2s", "evaluation_interval": "1s" },
            "rule_files": [RULES],
            "scrape_configs": [{ "job_name": "blixard", "basic_auth": basic_auth, "http_sd_configs": [discovery] }],
        });
        host.write("/etc/prometheus/prometheus.yml", config.to_string(), 0o644)?;
        host.shell(&format!(
            "cd /etc/prometheus; promtool check rules --lint-fatal {RULES}
            systemd-run --quiet --unit=prometheus prometheus --config.file=$PWD/prometheus.yml \
                --storage.tsdb.path=/var/lib/prometheus --web.listen-address={ADDRESS}
            promtool test rules {RULE_TESTS}"
        ))?;
        host.await_success(&format!("curl -fsS {ADDRESS}/-/ready"))?;
        Ok(Self(host))
    }

    /// Returns the series that match a query now.
    fn query(&self, query: &str) -> anyhow::Result<Vec<Value>> {
        let (form, url) = (format!("query={query}"), format!("{ADDRESS}/api/v1/query"));
        let body = self.0.run_ok(&["curl", "-sS", "--fail-with-body", "--data-urlencode", &form, &url])?;
        let response: Value = serde_json::from_str(&body)?;
        response.pointer("/data/result").and_then(Value::as_array).cloned().context(body)
    }

    /// Waits until a query has a result, and returns its first value.
    pub(super) fn await_value(&self, query: &str) -> anyhow::Result<f64> {
        wait::until(query, LIMIT, || {
            let value =
                self.query(query)?.first().and_then(|one| one.pointer("/value/1")?.as_str()?.parse().ok());
            Ok(value.map_or_else(|| Seen::Instead("no result".to_owned()), Seen::Done))
        })
        .with_context(|| {
            let state = format!("journalctl --lines=5 --unit=prometheus; curl -sS {ADDRESS}/api/v1/targets");
            format!("the log and the targets of Prometheus:\n{}", self.0.shell(&state).unwrap_or_default())
        })
    }

    /// Checks that the rules and the dashboard name only metrics that were scraped, and that each panel has had data
    /// with the labels of its legend.
    pub(super) fn check_shipped_queries(&self) -> anyhow::Result<()> {
        let (rules, dashboard) = (shipped(RULES)?, shipped("grafana-dashboard.json")?);
        let scraped = self.0.run_ok(&["curl", "-fsS", &format!("{ADDRESS}/api/v1/label/__name__/values")])?;
        let is_separator = |char: char| !char.is_alphanumeric() && char != '_';
        let words = rules.split(is_separator).chain(dashboard.split(is_separator));
        let unknown: BTreeSet<_> = words
            // Only a real guest mounts a volume. The scenario `guest_monitoring` checks those metrics.
            .filter(|word| !word.starts_with("blixard_vm_volume_"))
            .filter(|word| word.starts_with("blixard_") && !scraped.contains(&format!("\"{word}\"")))
            .collect();
        ensure!(unknown.is_empty(), "no node has exported {unknown:?}");
        let evaluated = self.0.run_ok(&["curl", "-fsS", &format!("{ADDRESS}/api/v1/rules")])?;
        let healthy = evaluated.matches(r#""health":"ok""#).count();
        ensure!(healthy == rules.matches(" expr: ").count(), "a rule cannot be evaluated: {evaluated}");

        let variables = [("$job", "blixard"), ("$node", ".*"), ("$tenant", ".*"), ("$__rate_interval", "1m")];
        let dashboard =
            variables.iter().fold(dashboard.clone(), |json, (name, value)| json.replace(name, value));
        let dashboard: Value = serde_json::from_str(&dashboard)?;
        let panels =
            dashboard.get("panels").and_then(Value::as_array).context("the dashboard has no panels")?;
        for target in panels.iter().filter_map(|panel| panel.get("targets")?.as_array()).flatten() {
            let query = text(target, "expr");
            let series = self.query(&format!("last_over_time(({query})[5m:5s])"))?;
            let labels = series
                .first()
                .and_then(|one| one.get("metric"))
                .with_context(|| format!("no data for {query}"))?;
            for (label, _) in
                text(target, "legendFormat").split("{{").filter_map(|rest| rest.split_once("}}"))
            {
                ensure!(labels.get(label).is_some(), "the result of {query} has no label {label}");
            }
        }
        Ok(())
    }
}
