//! Blixard shares a repository with a restic that root runs on the same host.

use crate::runners::{self, Runner};
use crate::scenario::Context;

const RESTIC: &str = "RESTIC_PASSWORD=password restic --no-cache -r /srv/repository";
const LOCKS: &str = "ls /srv/repository/locks | grep -v tmp";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    crate::ingress::apply(
        host,
        r#"backupRepositories.default.main = { url = "/srv/repository"; secret = "restic"; };"#,
    )?;
    let spec = r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 8; } ]; backup = { to = "main"; schedule = null; };"#;
    let flake =
        runners::write(host, &[Runner { name: "db", build: "", script: "exec sleep infinity", spec }])?;
    host.shell(&format!(
        "echo password | blixard secret set restic; blixard deploy {flake}; blixard vm stop db; blixard backup create db
        systemd-run --quiet --unit=other sh -c 'sleep infinity | {RESTIC} backup --stdin'"
    ))?;
    let foreign = host.await_success(LOCKS)?;
    // As on a server, where all clients have one account.
    host.shell("chown -R blixard-backup /srv/repository")?;

    // restic waits 200 ms after it has written its lock.
    let selector = "--uid blixard-backup -x restic";
    host.shell(&format!(
        "blixard backup restore db --confirm --no-wait
        timeout 60 sh -c 'until [ $({LOCKS} | wc -l) = 2 ]; do sleep 0.005; done'; pkill -KILL {selector}"
    ))?;
    host.await_success(&format!("test \"$({LOCKS})\" = {}", foreign.trim()))?;
    host.await_success("! blixard operation list | grep -w copying")?;
    host.shell(&format!(
        "cd /var/lib/blixard/vms/default/db; head -c 8M /dev/urandom | tee /root/expected >data.img
        blixard backup create db; head -c 8M /dev/zero >data.img
        blixard backup restore db --confirm; cmp data.img /root/expected; test \"$({LOCKS})\" = {}",
        foreign.trim()
    ))
    .map(drop)
}
