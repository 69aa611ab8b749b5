//! Deploys flakes whose VMs are slow to evaluate. They wait in an import from derivation, which needs no CPU time.

use anyhow::{Context as _, ensure};

use super::Context;
use crate::host::Host;
use crate::runners::{self, Runner};

/// Builds can read /usr.
const WAITS: &str = "until [ -e /usr/share/go ]; do sleep 0.2; done";
const TWO_EVALUATORS: &str =
    "[ $(systemctl list-units --no-legend 'blixard-confined-*evaluate*' | wc -l) = 2 ]";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node_with("[evaluation]\njobs = 2\n")?;

    let flake = write(host, &["sleep 2", "sleep 2", "sleep 2", WAITS, WAITS, WAITS])?;
    deploy_once(host, flake, "test -x /nix/store/*-microvm-c/bin/microvm-run")
        .context("building while evaluating")?;
    host.shell("[ $(blixard vm list | grep -cw healthy) = 6 ]")?;
    let waits_again = format!("{WAITS}; true");
    deploy_once(host, write(host, &[waits_again.as_str(); 4])?, TWO_EVALUATORS)
        .context("evaluating in parallel")?;

    host.shell("echo 'time_limit_s = 20' >> /etc/blixard/blixardd.toml; systemctl restart blixardd")?;
    host.run_ok(&["blixard", "deploy", write(host, &["sleep 8"; 6])?]).context("splitting a slow batch")?;
    let refused = host.run(&["blixard", "deploy", write(host, &["true", "sleep 1000"])?])?;
    let is_named =
        refused.stderr.contains("the evaluation of microvms.b was stopped: it took longer than 20 s");
    ensure!(is_named, "{}", refused.unexpected("did not name the slow VM"));
    Ok(())
}

/// Writes a flake with one VM for each command, which its evaluation runs.
fn write(host: &Host, commands: &[&str]) -> anyhow::Result<&'static str> {
    let spec = |(name, command)| {
        let script = format!("PATH=/usr/bin; {command}; echo {{}} > $out");
        (
            name,
            format!(
                r#"labels = import (derivation {{ name = "{name}"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-c" "{script}" ]; }});"#
            ),
        )
    };
    let specs: Vec<_> = ["a", "b", "c", "d", "e", "f"].into_iter().zip(commands).map(spec).collect();
    runners::write(
        host,
        &specs.iter().map(|(name, spec)| Runner::sleeper(name).with_spec(spec)).collect::<Vec<_>>(),
    )
}

/// Lets the waiting evaluations finish once the shell `condition` holds.
fn deploy_once(host: &Host, flake: &str, condition: &str) -> anyhow::Result<()> {
    host.shell(&format!(
        "blixard deploy {flake} >/run/deploy.log 2>&1 & pid=$!; trap 'cat /run/deploy.log >&2' EXIT
         until {condition}; do kill -0 $pid; [ $SECONDS -lt 120 ]; sleep 0.5; done
         touch /usr/share/go; wait $pid; rm /usr/share/go"
    ))
    .map(drop)
}
