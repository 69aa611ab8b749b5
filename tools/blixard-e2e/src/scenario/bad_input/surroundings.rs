//! Problems in a command's environment: the caller's permissions, the configuration, and a stopped daemon.

use anyhow::ensure;

use super::{Expected, check, refused};
use crate::host::Host;

const CONFIG: &str = "/etc/blixard/blixardd.toml";

/// Runs all cases.
pub(super) fn each(host: &Host, case: &mut dyn FnMut(&str, anyhow::Result<()>)) {
    case("an unauthorized user", unauthorized_user_is_rejected(host));
    case("a member of the group", group_member_is_allowed(host));
    case("a daemon with a bad configuration", invalid_config_stops_daemon(host));
    case("no daemon", stopped_daemon_is_reported(host));
}

fn unauthorized_user_is_rejected(host: &Host) -> anyhow::Result<()> {
    let unprivileged = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "blixard"];
    let expected = Expected {
        code: 4,
        mentions: &["cannot connect to blixardd at /run/blixard/blixardd.sock", "ermission denied"],
        hint: "member of the group `blixard`",
    };
    for words in [&["vm", "list"][..], &["vm", "delete", "sleeper-1"], &["deploy", "/root/fixtures/sleepers"]]
    {
        check(&host.run(&[&unprivileged, words].concat())?, &expected)?;
    }
    Ok(())
}

fn group_member_is_allowed(host: &Host) -> anyhow::Result<()> {
    host.shell("id alice 2>/dev/null || useradd --create-home --groups blixard alice")?;
    let list = host.run_ok(&["runuser", "--user", "alice", "--", "blixard", "vm", "list"])?;
    ensure!(list.contains("default/sleeper-1"), "a group member does not see the VM: {list}");
    Ok(())
}

/// Guests keep running, and systemd does not restart the daemon in a loop.
fn invalid_config_stops_daemon(host: &Host) -> anyhow::Result<()> {
    let good = host.run_ok(&["cat", CONFIG])?;
    host.write(CONFIG, format!("{good}\n[api]\nsockett = 1\n"), 0o644)?;
    let restarted = host.run(&["systemctl", "restart", "blixardd.service"])?;
    let state =
        host.run_ok(&["systemctl", "show", "--property=ActiveState,ExecMainStatus", "blixardd.service"]);
    // journald cannot attribute output to a unit if the process has already exited.
    let printed =
        host.shell("journalctl --sync; journalctl --no-pager --output=cat --lines=20 --identifier=blixardd");
    host.write(CONFIG, good, 0o644)?;
    host.run_ok(&["systemctl", "reset-failed", "blixardd.service"])?;
    host.run_ok(&["systemctl", "restart", "blixardd.service"])?;
    ensure!(!restarted.status.success(), "the daemon started with an unknown key");
    let (state, printed) = (state?, printed?);
    ensure!(
        state.contains("=failed") && state.contains("=78"),
        "expected a failed unit with status 78: {state}"
    );
    ensure!(
        printed.contains(&format!("{CONFIG}: api.sockett: unknown field `sockett`")),
        "unexpected journal: {printed}"
    );
    Ok(())
}

fn stopped_daemon_is_reported(host: &Host) -> anyhow::Result<()> {
    let expected = Expected {
        code: 3,
        mentions: &["cannot connect to blixardd at /run/blixard/blixardd.sock"],
        hint: "systemctl status blixardd",
    };
    host.run_ok(&["systemctl", "stop", "blixardd.service"])?;
    let tried = [&["vm", "list"][..], &["vm", "stop", "sleeper-1"], &["deploy", "/root/fixtures/sleepers"]]
        .into_iter()
        .try_for_each(|words| refused(host, words, &expected));
    host.run_ok(&["systemctl", "start", "blixardd.service"])?;
    tried
}
