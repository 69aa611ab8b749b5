//! The traces of deployments, as an OTLP receiver gets them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use super::Nodes;
use crate::host::{Binaries, Host};
use crate::runners::{self, Runner};
use crate::scenario::cluster::{LIMIT, text};
use crate::wait::{self, Seen};

const SPANS_FILE: &str = "/run/spans";
/// The daemon's timeout for an export. An operation that waited for a hanging collector would take about this long.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// A line of `blixard-otlp-receiver`.
#[derive(Debug, Deserialize)]
struct Span {
    trace: String,
    id: String,
    parent: String,
    name: String,
    start_ms: u64,
    end_ms: u64,
    error: Option<String>,
    attributes: BTreeMap<String, String>,
}

impl Span {
    fn attribute(&self, key: &str) -> &str {
        self.attributes.get(key).map_or("", String::as_str)
    }

    /// Such as `n1: start default/web failed`.
    fn summary(&self) -> String {
        let stage = format!(
            "{}: {} {}",
            self.attribute("service.instance.id"),
            self.name,
            self.attribute("blixard.vm")
        );
        format!("{}{}", stage.trim_end(), if self.error.is_some() { " failed" } else { "" })
    }
}

/// Starts the receiver, and returns its URL.
pub(super) fn start_receiver(host: &Host, binaries: &Binaries) -> anyhow::Result<String> {
    let (program, address) = ("blixard-otlp-receiver", format!("{}:4317", host.address()));
    host.copy_in(&binaries.blixardd.with_file_name(program), &format!("/usr/local/bin/{program}"), 0o755)?;
    host.shell(&format!(
        "systemd-run --quiet --unit=receiver -p StandardOutput=append:{SPANS_FILE} {program} {address}"
    ))?;
    Ok(format!("http://{address}"))
}

fn received(nodes: &Nodes<'_>) -> anyhow::Result<Vec<Span>> {
    let file = std::fs::read_to_string(nodes.builder.see(SPANS_FILE)?)?;
    let complete = file.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    complete.map(|line| Ok(serde_json::from_str(line)?)).collect()
}

/// Runs `action`, and waits for the `expected` spans of each node. Checks that all new spans form one trace, and
/// returns them with the root first.
fn trace_of(nodes: &Nodes<'_>, action: &str, expected: &[(&Host, &[&str])]) -> anyhow::Result<Vec<Span>> {
    let earlier = received(nodes)?.len();
    nodes.builder.shell(action)?;
    let expected =
        expected.iter().flat_map(|(host, spans)| spans.iter().map(|span| format!("{}: {span}", host.name())));
    let expected: BTreeSet<String> = expected.collect();
    let mut spans = wait::until(&format!("the spans {expected:?}"), LIMIT, || {
        let spans = received(nodes)?.split_off(earlier);
        let seen = spans.iter().map(Span::summary).collect();
        Ok(if expected.is_subset(&seen) { Seen::Done(spans) } else { Seen::Instead(format!("{seen:?}")) })
    })?;
    spans.sort_by_key(|span| !span.parent.is_empty());
    let (root, children) = spans.split_first().context("no spans")?;
    let is_child = |span: &Span| span.trace == root.trace && span.parent == root.id;
    ensure!(
        root.name == "deploy" && children.iter().all(is_child),
        "the spans are not one trace: {spans:#?}"
    );
    Ok(spans)
}

pub(super) fn deployment_is_one_trace(nodes: &Nodes<'_>) -> anyhow::Result<()> {
    let flake = nodes.flake("sleep 2")?;
    let on_builder = [
        "deploy",
        "evaluate",
        "build",
        "commit",
        "place default/web",
        "place default/busy",
        "start default/busy",
        "wait until healthy default/busy",
    ];
    let on_worker = ["fetch default/web", "start default/web", "wait until healthy default/web"];
    // The plan must add no spans.
    let deploy = format!("blixard plan {flake}; blixard deploy --no-wait --json {flake} > deployed.json");
    let spans = trace_of(nodes, &deploy, &[(nodes.builder, &on_builder), (nodes.worker, &on_worker)])?;
    ensure!(spans.len() == on_builder.len() + on_worker.len(), "unexpected spans: {spans:#?}");
    let root = spans.first().context("no root")?;
    let deployed = serde_json::from_str(&nodes.builder.run_ok(&["cat", "deployed.json"])?)?;
    ensure!(root.trace == text(&deployed, "deployment"), "{root:?} does not have the ID of {deployed}");
    ensure!(root.attribute("blixard.deployment.result") == "succeeded", "wrong result: {root:?}");
    let boot =
        spans.iter().find(|span| span.summary().ends_with("healthy default/web")).context("no boot")?;
    ensure!(boot.end_ms - boot.start_ms > 1000, "the span is shorter than the boot: {boot:?}");
    // Each time is the sum of two rounded values.
    ensure!(
        root.start_ms < boot.start_ms && boot.end_ms <= root.end_ms + 2,
        "{root:?} does not cover {boot:?}"
    );
    Ok(())
}

pub(super) fn update_and_failures_are_traced(nodes: &Nodes<'_>) -> anyhow::Result<()> {
    let &Nodes { builder, worker, .. } = nodes;
    // Spans of the restart would belong to the earlier trace, which `trace_of` rejects.
    let update = format!("blixard vm restart busy; blixard deploy {}", nodes.flake("true")?);
    let replaced =
        ["fetch default/web", "stop default/web", "start default/web", "wait until healthy default/web"];
    trace_of(nodes, &update, &[(builder, &["deploy"]), (worker, &replaced)])?;

    let flake =
        runners::write(builder, &[Runner { build: "echo private; exit 1", ..Runner::sleeper("broken") }])?;
    trace_of(
        nodes,
        &format!("! blixard deploy {flake}"),
        &[(builder, &["evaluate", "build failed", "deploy failed"])],
    )?;

    let crash = format!("! blixard deploy {}", nodes.flake("echo private; sleep 1; exit 3")?);
    trace_of(
        nodes,
        &crash,
        &[(builder, &["commit", "deploy failed"]), (worker, &["wait until healthy default/web failed"])],
    )?;
    let errors: Vec<String> = received(nodes)?.into_iter().filter_map(|span| span.error).collect();
    ensure!(errors.iter().any(|error| error.contains("status 3")), "no span has the exit status: {errors:?}");
    ensure!(!errors.concat().contains("private"), "a span has output of a build or a guest: {errors:?}");
    Ok(())
}

pub(super) fn broken_collector_delays_nothing(nodes: &Nodes<'_>) -> anyhow::Result<()> {
    let deploy = |version: &str| {
        let flake = nodes.flake(&format!(": {version}"))?;
        let (deployed, took) = wait::timed(|| nodes.builder.run_ok(&["blixard", "deploy", flake]));
        deployed.map(|_| took)
    };
    let normal = deploy("normal")?;
    for signal in ["STOP", "KILL"] {
        nodes.builder.run_ok(&["systemctl", "kill", "--signal", signal, "receiver"])?;
        let took = deploy(signal)?;
        ensure!(
            took < normal + EXPORT_TIMEOUT * 3 / 4,
            "after SIG{signal}, deploying took {took:?} instead of {normal:?}"
        );
        let (stopped, took) = wait::timed(|| nodes.worker.run_ok(&["systemctl", "stop", "blixardd"]));
        stopped?;
        ensure!(took < EXPORT_TIMEOUT / 2, "after SIG{signal}, stopping the daemon took {took:?}");
        nodes.worker.run_ok(&["systemctl", "start", "blixardd"])?;
    }
    let warnings = nodes.builder.await_success("journalctl --unit=blixardd | grep 'cannot export traces'")?;
    ensure!(warnings.lines().count() == 1, "expected one warning: {warnings}");
    Ok(())
}
