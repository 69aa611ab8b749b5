//! A server without a leader ends the guest sessions of API tokens, and keeps serving reads that need no quorum.

use std::time::Duration;

use anyhow::ensure;

use super::{API_LISTENER, Kind, start_cluster_with};
use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::wait;

/// About a minute, and a margin for a busy machine.
const SESSION_LIMIT: Duration = Duration::from_secs(90);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let kinds = [Kind::AllRoles, Kind::Witness, Kind::Witness];
    let [server, second, third] = &start_cluster_with(context, kinds, API_LISTENER)?;
    let spec = r#"agent.transport = "serial"; placement.onPartition = "keep";"#;
    runners::deploy(server, &[Runner::agent("web").with_spec(spec)])?;
    let token = server.run_ok(&["blixard", "token", "create", "admin", "--address", "127.0.0.1:7443"])?;
    let with_token = format!("BLIXARD_TOKEN={}", token.trim());

    for (name, prefix) in [("token", with_token.as_str()), ("root", "")] {
        let session =
            format!("{prefix} blixard vm exec -n web -- /bin/sh -c 'echo open; exec /bin/sleep 600'");
        let script = format!("/root/{name}.sh");
        server.write(&script, format!("exec >/root/{name}.log 2>&1; {session}; echo exit $?"), 0o600)?;
        server.run_ok(&["systemd-run", "--quiet", "sh", &script])?;
        server.await_success(&format!("grep -x open /root/{name}.log"))?;
    }
    for other in [second, third] {
        other.kill()?;
    }
    let log = wait::for_text("exit ", SESSION_LIMIT, || server.run_ok(&["cat", "/root/token.log"]))?;
    ensure!(log.contains("this server has no leader, so it cannot check the API token"), "{log}");
    // Only root's command is left in the guest.
    server.await_success("test $(pgrep -cxf '/bin/sleep 600') = 1")?;
    let log = server.run_ok(&["cat", "/root/root.log"])?;
    ensure!(log == "open\n", "root's session has ended: {log}");

    for read in ["vm list --stale", "top", "audit"] {
        let output = server.shell(&format!("{with_token} blixard {read}"))?;
        ensure!(output.contains("web"), "{read}: {output}");
    }
    Ok(())
}
