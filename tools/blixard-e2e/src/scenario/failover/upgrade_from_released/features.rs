//! The features that the second release added: a policy, a secret, replicas on the cluster network, and a schedule.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{OLD_CLI, old_cli_json};
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::scenario::failover::LIMIT;
use crate::tap_guest::{self, PORT, Web};
use crate::{expect_text, ingress};

/// The VMs that must keep running.
pub(super) const VMS: [&str; 3] = ["web-0", "web-1", "vault"];

pub(super) const POLICY: &str = r#"
  tenants.default.allow.ports = [ 8080 8081 ];
  tenants.shop.quota.vms = 20;
  users.ci = { roles.shop = "deployer"; logins = [ "nobody" ]; };"#;
const SECRET: &str = "correct horse";
const WEB: Web<'_> = Web { version: "one", replicas: 2, boot_seconds: 0, update: "" };
const VAULT: Runner<'_> =
    Runner::sleeper("vault").with_spec(r#"secrets = [ "db-password" ]; identity = { };"#);
const LEAP_DAY: Runner<'_> = Runner::new("leap-day", "echo leap-day-ran")
    .with_spec(r#"kind = "task"; schedule = { cron = "0 0 29 2 *"; timeZone = "Europe/Berlin"; };"#);

/// The records of these features, as the release reported them.
pub(super) struct Features(Vec<Value>);

impl Features {
    /// Uses each feature on a cluster of the release.
    pub(super) fn set_up(hosts: &[Host]) -> anyhow::Result<()> {
        let first = hosts.first().context("no hosts")?;
        hosts.iter().try_for_each(tap_guest::install)?;
        ingress::apply(first, POLICY)?;
        first.run_ok(&[OLD_CLI, "token", "create", "ci", "--address", "n1:7443"])?;
        set_secret(first)?;
        first.run_ok(&[OLD_CLI, "deploy", "--take-over", WEB.write(first)?])?;
        runners::deploy(first, &[VAULT, LEAP_DAY])?;
        await_page(first, WEB)
    }

    pub(super) fn record(host: &Host) -> anyhow::Result<Self> {
        records(host).map(Self)
    }

    /// Checks that an upgraded server has the same records, can decrypt the secret, and serves the published port.
    pub(super) fn check(&self, upgraded: &Host) -> anyhow::Result<()> {
        let (before, now) = (&self.0, records(upgraded)?);
        ensure!(
            now == *before,
            "records changed when {} was upgraded:\n{before:#?}\n{now:#?}",
            upgraded.name()
        );
        expect_text(&set_secret(upgraded)?, "version 1; unchanged")?;
        await_page(upgraded, WEB)
    }

    /// Runs the release's task, and updates its replicas.
    pub(super) fn use_after_upgrade(host: &Host) -> anyhow::Result<()> {
        expect_text(&host.run_ok(&["blixard", "task", "run", LEAP_DAY.name])?, "leap-day-ran")?;
        let next = Web { version: "two", ..WEB };
        host.run_ok(&["blixard", "deploy", "--take-over", next.write(host)?])?;
        await_page(host, next)
    }
}

fn set_secret(host: &Host) -> anyhow::Result<String> {
    host.run_within(LIMIT, &[OLD_CLI, "secret", "set", "db-password"], SECRET.as_bytes())?.ok()
}

fn await_page(host: &Host, web: Web<'_>) -> anyhow::Result<()> {
    host.await_success(&format!("curl -sS --max-time 2 localhost:{PORT} | grep -w {}", web.version)).map(drop)
}

fn records(host: &Host) -> anyhow::Result<Vec<Value>> {
    let record = |(command, pointer): (&str, &str)| {
        let json = old_cli_json(host, &command.split(' ').collect::<Vec<_>>())?;
        json.pointer(pointer).cloned().with_context(|| format!("`{command}` has no {pointer}: {json}"))
    };
    let sources = [
        ("tenant list", "/tenants/1"),
        ("token list", "/tokens/0"),
        ("secret list", "/secrets"),
        ("task list", "/tasks/0"),
        ("vm show web-0", "/address"),
        ("vm show web-1", "/address"),
    ];
    sources.into_iter().map(record).collect()
}
