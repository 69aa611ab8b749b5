//! GitOps, notifications and updates of hosts.

pub(super) mod data_lifecycle;
pub(super) mod gitops;
pub(super) mod gitops_sources;
pub(super) mod node_update;
pub(super) mod notifications;
pub(super) mod recipes;

use anyhow::ensure;

use crate::host::Host;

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
