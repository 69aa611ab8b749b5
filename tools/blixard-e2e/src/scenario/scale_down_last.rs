//! A deployment that changes `replicas` and fails must leave the old VMs running.

use anyhow::ensure;

use super::Context;
use super::guest::Guest;
use crate::host::Host;
use crate::runners::{self, Runner};

const GOOD: &str = "exec sleep infinity";
const BAD: &str = "exit 1";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    let config = format!("[node]\nname = \"{}\"\n[host]\ncpu_overcommit = 16\n", host.name());
    host.install_blixard_with(&context.binaries()?, &config)?;

    deploy(host, GOOD, None)?;
    failure_keeps(host, Some(2), "web", &["web"])?;
    deploy(host, GOOD, Some(3))?;
    failure_keeps(host, None, "web-0", &["web-0", "web-1", "web-2"])?;
    failure_keeps(host, Some(1), "web-2", &["web-0", "web-1", "web-2"])?;
    deploy(host, "exec sleep 99999", Some(1))?;
    await_healthy(host, &["web-0"])
}

fn flake(host: &Host, script: &str, replicas: Option<u32>) -> anyhow::Result<&'static str> {
    let group =
        replicas.map(|count| format!("replicas = {count}; update = {{ canary = 1; minHealthyMs = 0; }};"));
    let spec = format!("health.activeForMs = 2000; restart.burst = 1; {}", group.unwrap_or_default());
    runners::write(host, &[Runner { name: "web", build: "", script, spec: &spec }])
}

fn deploy(host: &Host, script: &str, replicas: Option<u32>) -> anyhow::Result<()> {
    host.run_ok(&["blixard", "deploy", flake(host, script, replicas)?]).map(drop)
}

/// `untouched` is one of the `old` VMs that the failed deployment would have deleted.
fn failure_keeps(
    host: &Host,
    replicas: Option<u32>,
    untouched: &'static str,
    old: &[&'static str],
) -> anyhow::Result<()> {
    await_healthy(host, old)?;
    let guest = Guest { host, name: untouched };
    let pid = guest.main_pid()?;
    let error = host.run(&["blixard", "deploy", "--prune", flake(host, BAD, replicas)?])?.refused()?;
    ensure!(error.contains("so it keeps running") && error.contains("exited with status 1"), "{error}");
    await_healthy(host, old)?;
    ensure!(guest.main_pid()? == pid, "{untouched} was restarted");
    host.await_success(r#"blixard deployment show --json | grep '^  "status": "reverted"'"#).map(drop)
}

/// Waits until exactly these VMs exist, and are healthy.
fn await_healthy(host: &Host, names: &[&'static str]) -> anyhow::Result<()> {
    host.await_success(&format!("test $(blixard vm list -q | wc -l) = {}", names.len()))?;
    names.iter().try_for_each(|name| Guest { host, name }.await_status("healthy").map(drop))
}
