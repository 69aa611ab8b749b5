//! The rows for a single VM that surges, and for a secret of three replicas.

use blixard_e2e::host::Host;
use blixard_e2e::tap_guest::{self, BROKEN, Client, SURGE, serving, serving_secrets};

use super::super::on_host::timed;
use super::{Outcome, WEB, count_failures};
use crate::outcome::Ratio;

/// How long a replaced instance keeps running for the requests that it has.
const GRACE_SECONDS: f64 = 2.5;
const ONE_INSTANCE: &str = "until [ $(blixard vm list -q | wc -l) = 1 ]; do sleep 0.05; done";

fn delete_all(host: &Host) -> anyhow::Result<()> {
    host.shell("blixard vm delete web").map(drop)
}

/// An update is timed until the old instance is gone. Restarts and updates alternate.
pub(super) fn surges(host: &Host, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    delete_all(host)?;
    let write = |version: &str| tap_guest::write(host, &serving(version, WEB.boot_seconds), SURGE);
    host.run_ok(&["blixard", "deploy", write("single")?])?;
    let mut pairs = Vec::new();
    for round in 0..rounds {
        let restart = timed(host, &["blixard", "vm", "restart", "web"])?;
        let flake = write(&format!("timed{round}"))?;
        host.run_ok(&["blixard", "plan", flake])?;
        let update = timed(host, &["bash", "-ec", &format!("blixard deploy {flake}; {ONE_INSTANCE}")])?;
        pairs.push((update, restart + GRACE_SECONDS));
    }
    outcome.add_rounds("surge update / restart + grace", "s", pairs, Ratio { must: 1.25, goal: 1.0 });

    let client = Client::start(host)?;
    for round in 0..rounds {
        let version = format!("loaded{round}");
        host.run_ok(&["blixard", "deploy", write(&version)?])?;
        client.await_version(&version)?;
        host.shell(
            "node=$(blixard vm show web --json | sed -n 's/^  \"node\": \"\\(.*\\)\",$/\\1/p'); \
             blixard node drain $node; blixard node uncordon $node",
        )?;
        let broken = tap_guest::write(host, BROKEN.0, &format!("{SURGE} {}", BROKEN.1))?;
        anyhow::ensure!(
            host.run(&["blixard", "deploy", broken])?.status.code() == Some(8),
            "the broken generation was accepted"
        );
    }
    count_failures(client, "failed requests, surge", outcome)
}

pub(super) fn secrets(host: &Host, rounds: u32, outcome: &mut Outcome) -> anyhow::Result<()> {
    delete_all(host)?;
    host.shell("printf first | blixard secret set key")?;
    let keys = r#"replicas = 3; secrets = [ "key" ]; restart.burst = 1; update.minHealthyMs = 3000;"#;
    host.run_ok(&[
        "blixard",
        "deploy",
        tap_guest::write(host, &serving_secrets("key", WEB.boot_seconds), keys)?,
    ])?;
    let client = Client::start(host)?;
    for round in 0..rounds {
        for (value, result) in [(format!("good{round}"), "succeeded"), ("bad".to_owned(), "reverted")] {
            host.shell(&format!("printf {value} | blixard secret set key"))?;
            host.await_success(&format!(
                "blixard deployment show --json | grep '^  \"status\": \"{result}\"'"
            ))?;
        }
    }
    count_failures(client, "failed requests, secrets", outcome)
}
