//! SSH contexts, from a machine without a daemon, through a real `sshd`. The VM only runs the agent, so nothing boots.

use anyhow::ensure;

use super::{Context, Needs, Scenario};
use crate::host::Host;
use crate::runners::{self, Runner};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "remote_access",
    shows: "a machine without a daemon deploys and reaches a VM over SSH; failed logins name the cause and the fix",
    needs: Needs::Blixard,
    run,
};

const SCRIPT: &str = include_str!("remote_access.sh");

/// Prints a line each second, and runs the agent and an echo server on port 7001.
const BOX: Runner<'_> = Runner {
    script: "
        pwd > /tmp/state-dir
        while sleep 1; do echo tick; done &
        socat -t 30 TCP-LISTEN:7001,bind=127.0.0.1,reuseaddr,fork PIPE &
        exec /usr/local/bin/blixard-guest --socket agent.sock --no-systemd",
    ..Runner::agent("box")
};

const SSHD_CONFIG: &str = "\
HostKey /root/host_key
AuthorizedKeysFile /etc/ssh/keys/%u
PerSourcePenalties no
";

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, laptop] = context.test_cluster(2)?.hosts() else { anyhow::bail!("expected two hosts") };
    server.install_blixard(&binaries)?;
    laptop.copy_in(&binaries.blixard, "/usr/local/bin/blixard", 0o755)?;
    start_sshd(server, laptop)?;
    let flake = runners::write(laptop, &[BOX])?;
    laptop.write("/root/remote_access.sh", SCRIPT, 0o644)?;
    let step = |name: &str| {
        laptop.run_ok(&["env", "HOME=/root", "bash", "/root/remote_access.sh", name, server.address(), flake])
    };

    for name in ["prompts", "deploys", "reaches_guest", "follows_logs", "forwards", "reports_bad_input"] {
        step(name)?;
    }
    server.run_ok(&["systemctl", "restart", "blixardd"])?;
    step("forwards_after_restart")?;
    step("uses_terminal")?;
    server.run_ok(&["systemctl", "stop", "blixardd"])?;
    step("reports_stopped_daemon")?;
    server.run_ok(&["mv", "/usr/local/bin/blixard", "/root/blixard"])?;
    step("reports_missing_program")?;

    laptop.await_success("if grep -qsx ssh /proc/[0-9]*/comm; then exit 1; fi")?;
    server.await_success("if grep -qsx blixard /proc/[0-9]*/comm; then exit 1; fi")?;
    ensure!(!laptop.see("/run/blixard")?.exists(), "the client machine has a daemon");
    Ok(())
}

/// Creates the accounts `alice` (key), `carol` (password) and `guest` (key, but not in the group `blixard`).
fn start_sshd(server: &Host, laptop: &Host) -> anyhow::Result<()> {
    let key = laptop.shell(
        "install -d -m 700 /root/.ssh
        ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
        cat /root/.ssh/id_ed25519.pub",
    )?;
    server.write("/etc/ssh/keys/alice", &key, 0o644)?;
    server.write("/etc/ssh/keys/guest", &key, 0o644)?;
    server.write("/root/sshd_config", SSHD_CONFIG, 0o644)?;
    let script = r"
        useradd -m -s /bin/bash -p '*' -G blixard alice
        useradd -m -s /bin/bash -p '*' -G blixard carol
        useradd -m -s /bin/bash -p '*' guest
        echo carol:test-password | chpasswd
        printf 'echo Welcome\nPATH=/usr/bin:/bin\n' > ~alice/.bashrc
        ssh-keygen -q -t ed25519 -N '' -f /root/host_key
        systemd-run --quiet --unit=test-sshd -p Type=notify -p RuntimeDirectory=sshd \
            /usr/sbin/sshd -D -f /root/sshd_config";
    server.shell(script).map(drop)
}
