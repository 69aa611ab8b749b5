//! GitOps, notifications and updates of hosts.

#![allow(clippy::print_stdout, reason = "the scenarios log the commands' output and the messages")]

pub(super) mod data_lifecycle;
pub(super) mod gitops;
pub(super) mod gitops_sources;
pub(super) mod node_update;
pub(super) mod notifications;
pub(super) mod recipes;

use anyhow::{Context as _, ensure};

use super::Context;
use super::cluster::{Kind, await_voters, bootstrap_config, join};
use crate::host::Host;

/// Starts three servers of these kinds, and a fourth machine. With a kind, that is a node too.
fn start(context: &mut Context, servers: [Kind; 3], fourth: Option<Kind>) -> anyhow::Result<[Host; 4]> {
    let binaries = context.binaries()?;
    let hosts: [Host; 4] =
        context.test_cluster(4)?.hosts().to_vec().try_into().ok().context("expected four hosts")?;
    let ([first, others @ ..], [kind, kinds @ ..]) = (&hosts, servers);
    first.install_blixard_with(&binaries, &bootstrap_config(first, kind))?;
    first.run_ok(&["blixard", "cluster", "init"])?;
    for (host, kind) in others.iter().zip(kinds.into_iter().chain(fourth)) {
        join(host, &binaries, first, kind)?;
    }
    await_voters(first, 3)?;
    Ok(hosts)
}

/// Runs a script, checks its exit status and a text of its output, and logs the output.
fn expect(host: &Host, script: &str, status: u8, text: &str) -> anyhow::Result<String> {
    let output =
        host.shell(&format!("status=0; {{ {script}; }} 2>&1 || status=$?; echo \"exit $status\""))?;
    println!("$ {script}\n{output}");
    ensure!(
        output.contains(text) && output.ends_with(&format!("exit {status}\n")),
        "expected {text:?} and status {status}: {output}"
    );
    Ok(output)
}

/// Fails if a credential occurs in a journal, an event, the audit log or a listing.
fn check_hidden(hosts: &[&Host], credentials: &[&str]) -> anyhow::Result<()> {
    for host in hosts.iter().filter(|host| host.is_up()) {
        host.sync_journal()?;
        let all = host.shell(
            "journalctl -o verbose; blixard events; blixard audit -o json; blixard gitops list -o json
            blixard notification list -o json",
        )?;
        for credential in credentials {
            ensure!(!all.contains(credential), "{} shows {credential}", host.name());
        }
    }
    Ok(())
}
