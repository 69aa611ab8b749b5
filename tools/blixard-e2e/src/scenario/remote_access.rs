//! A machine without a daemon uses a cluster: with API tokens and three servers, and then through a real `sshd`. The VM
//! only runs the agent, so nothing boots.

use anyhow::{Context as _, ensure};

use super::Context;
use super::cluster::{self, API_LISTENER, Kind, join_with};
use crate::host::Host;
use crate::runners::{self, Runner};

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

/// The flake outputs besides the VM.
const OUTPUTS: &str = r#"blixard.name = "infra";
  blixard.cluster = {
    # The runner has no interface, so its agent reaches the echo server on the host's loopback.
    tenants.default.allow.egress = "all";
    users.boss.admin = true;
    users.ci.roles.default = "deployer";
    users.hasty = { roles.default = "deployer"; rateLimit = { perSecond = 2; burst = 1; }; };
  };
  microvms.box ="#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    with_tokens(context)?;
    context.end_clusters()?;
    over_ssh(context)
}

fn run_step(laptop: &Host, arguments: &[&str]) -> anyhow::Result<()> {
    let argv = [&["env", "HOME=/root", "bash", "/root/remote_access.sh"], arguments].concat();
    laptop.run_ok(&argv).map(drop).with_context(|| format!("the step {arguments:?} failed"))
}

fn with_tokens(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [first, second, third, laptop] = &context.hosts()?;
    // The third server is a cluster of its own until it joins, and issues the foreign token.
    for (server, kind) in [(first, Kind::AllRoles), (third, Kind::Witness)] {
        server.install_blixard_with(&binaries, &(cluster::bootstrap_config(server, kind) + API_LISTENER))?;
    }
    first.run_ok(&["blixard", "cluster", "init"])?;
    let create = |server: &Host, file: &str, through: &[&Host]| {
        let addresses = through.iter().map(|host| format!(" --address {}:7443", host.address()));
        let command = addresses.fold("blixard token create admin".to_owned(), |all, one| all + &one);
        laptop.write(file, server.await_success(&command)?, 0o600)
    };
    create(third, "/root/foreign.token", &[first])?;
    third.shell(&format!("blixard cluster join {}", cluster::token(first, &[])?))?;
    join_with(second, &binaries, first, Kind::Witness, API_LISTENER)?;
    cluster::await_voters(first, 3)?;
    create(first, "/root/admin.token", &[second, third, first])?;

    laptop.copy_in(&binaries.blixard, "/usr/local/bin/blixard", 0o755)?;
    laptop.write("/root/remote_access.sh", SCRIPT, 0o644)?;
    let spec =
        r#"agent.transport = "serial"; volumes = [ { name = "data"; image = "data.img"; sizeMib = 1; } ];"#;
    let flake = runners::write(laptop, &[BOX.with_spec(spec)])?;
    let file = format!("{flake}/flake.nix");
    laptop.write(&file, laptop.run_ok(&["cat", &file])?.replace("microvms.box =", OUTPUTS), 0o644)?;
    let step = |name: &str| run_step(laptop, &[name, second.name(), flake]);
    for name in [
        "applies_policy",
        "deploys_by_token",
        "reaches_guest",
        "follows_logs",
        "reports_bad_tokens",
        "revoking_ends_streams",
        "imports_volume",
    ] {
        step(name)?;
    }

    second.run_ok(&["systemctl", "kill", "--kill-whom=main", "--signal=STOP", "blixardd"])?;
    step("fails_over")?;
    second.run_ok(&["systemctl", "kill", "--kill-whom=main", "--signal=CONT", "blixardd"])?;
    cluster::await_voters(first, 3)?;
    step("leaves_audit_entries")?;
    // The others may still be reconnecting to the server that was stopped.
    for host in [first, third] {
        host.await_success("grep -rh boss /var/lib/blixard/audit | grep 'vm exec'")?;
    }
    second.kill()?;
    step("fails_over")?;
    step("reads_audit_of_dead_server")?;
    third.kill()?;
    step("reads_audit_of_dead_server")?;
    first.kill()?;
    step("reports_dead_cluster")?;
    ensure!(!laptop.see("/run/blixard")?.exists(), "the client machine has a daemon");
    Ok(())
}

fn over_ssh(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, laptop] = &context.hosts()?;
    server.install_blixard(&binaries)?;
    laptop.copy_in(&binaries.blixard, "/usr/local/bin/blixard", 0o755)?;
    start_sshd(server, laptop)?;
    let flake = runners::write(laptop, &[BOX])?;
    laptop.write("/root/remote_access.sh", SCRIPT, 0o644)?;
    let step = |name: &str| run_step(laptop, &[name, server.address(), flake]);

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
