//! Machines with invalid join tokens are rejected with a reason.

use anyhow::ensure;

use super::{Kind, bootstrap_config, config, token};
use crate::host::{Binaries, Host};
use crate::scenario::Context;
use crate::wait::{self, Seen};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(3)?.hosts().to_vec();
    let [first, second, third] = hosts.as_slice() else { anyhow::bail!("expected three hosts") };
    for bootstrap_node in [first, third] {
        bootstrap_node.install_blixard_with(&binaries, &bootstrap_config(bootstrap_node, Kind::AllRoles))?;
        bootstrap_node.run_ok(&["blixard", "cluster", "init"])?;
    }
    let good = token(first, &["--role", "server"])?;
    let Some((secret, rest)) = good.split_once('.').and_then(|(_, rest)| rest.split_once('.')) else {
        anyhow::bail!("malformed token {good}");
    };
    // Swap two characters, but not the last, which has a restricted alphabet.
    let mut letters: Vec<char> = secret.chars().collect();
    let other = letters.iter().position(|letter| Some(letter) != letters.first()).unwrap_or_default();
    letters.swap(0, other);
    let turned: String = letters.into_iter().collect();
    let unknown = format!("blixard1.{turned}.{rest}");
    refused(second, &binaries, Kind::Witness, &unknown, "the join token is unknown to this cluster")?;
    refused(second, &binaries, Kind::Witness, "swordfish", "invalid join token: it must begin with")?;
    refused(second, &binaries, Kind::AllRoles, &good, "the join token allows the roles server")?;
    // A valid secret with another cluster's address. The joining machine must detect this before it reveals the secret.
    let elsewhere = good.replace(first.address(), third.address());
    refused(
        second,
        &binaries,
        Kind::Witness,
        &elsewhere,
        "the server does not belong to the token's cluster",
    )?;
    let short = token(first, &["--ttl", "1s"])?;
    wait::until("the short-lived token to expire", super::LIMIT, || {
        let events = first.run_ok(&["date", "+%s"])?;
        let made = first.run_ok(&["blixard", "events", "-o", "json"])?;
        let last = made.lines().rfind(|line| line.contains("token-created")).unwrap_or_default();
        let event: serde_json::Value = serde_json::from_str(last)?;
        let at = event.get("atMs").and_then(serde_json::Value::as_u64).unwrap_or(u64::MAX);
        let now: u64 = events.trim().parse()?;
        Ok(if now > at / 1000 + 2 { Seen::Done(()) } else { Seen::Instead(events) })
    })?;
    refused(second, &binaries, Kind::Witness, &short, "the join token has expired")?;

    start(second, &binaries, Kind::Witness, &good)?;
    second.run_ok(&["systemctl", "start", "blixardd"])?;
    let nodes = first.run_ok(&["blixard", "node", "list"])?;
    ensure!(nodes.lines().count() == 3, "expected exactly one joined node: {nodes}");
    // After joining, the node needs no token, and the token cannot be reused.
    second.run_ok(&["rm", "/etc/blixard/join"])?;
    second.run_ok(&["systemctl", "restart", "blixardd"])?;
    second.run_ok(&["systemctl", "stop", "blixardd"])?;
    second.run_ok(&["mv", "/var/lib/blixard", "/var/lib/was"])?;
    refused(second, &binaries, Kind::Witness, &good, "the join token has already been used")
}

fn start(host: &Host, binaries: &Binaries, kind: Kind, token: &str) -> anyhow::Result<()> {
    host.write("/etc/blixard/join", token, 0o600)?;
    // A rejection leaves the unit failed, so reset it first.
    let _ = host.run(&["systemctl", "reset-failed", "blixardd"])?;
    let _ = host.install_blixard_with(binaries, &config(host, kind));
    Ok(())
}

/// Checks that the daemon logs `why`, and stores no membership.
fn refused(host: &Host, binaries: &Binaries, kind: Kind, token: &str, why: &str) -> anyhow::Result<()> {
    start(host, binaries, kind, token)?;
    wait::until(&format!("the rejection {why:?}"), super::LIMIT, || {
        let journal = host.journal("blixardd")?;
        Ok(if journal.contains(why) { Seen::Done(()) } else { Seen::Instead(journal) })
    })?;
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    ensure!(
        host.run(&["test", "-e", "/var/lib/blixard/node.json"])?.refused().is_ok(),
        "the rejected node stored an identity"
    );
    let journal = host.journal("blixardd")?;
    ensure!(!journal.contains(token), "the token is in the journal: {journal}");
    Ok(())
}
