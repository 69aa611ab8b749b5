//! `node update` reboots three hosts over SSH, while a client on a fourth keeps requesting pages.
//!
//! The command's own context leads to one of the three, so it must reconnect.

use anyhow::ensure;

use super::expect;
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_voters, leader, start_cluster};
use crate::tap_guest::{self, Client, PORT, Web};
use crate::wait::{self, Seen};

const WEB: Web<'_> = Web { version: "one", replicas: 3, boot_seconds: 1, update: "" };
const PINNED: Runner<'_> =
    Runner::sleeper("db").with_spec(r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 8; } ];"#);
const UPDATE: &str = "blixard node update --min-healthy 2s";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::AllRoles, Kind::AllRoles, Kind::AllRoles, Kind::Host])?;
    let [servers @ .., desk] = &hosts;
    let [first, _, third] = servers;
    trust(desk, &hosts)?;
    desk.shell(&format!(
        "blixard node cordon {}; blixard context add cluster ssh://root@{}",
        desk.name(),
        first.name()
    ))?;
    first.shell(&format!("cp -r {} /root/db; blixard deploy /root/db", runners::write(first, &[PINNED])?))?;
    first.run_ok(&["blixard", "deploy", WEB.write(first)?])?;
    first.await_success("blixard network check")?;
    desk.await_success(&format!("curl -sSf --max-time 2 localhost:{PORT}"))?;
    let client = Client::start(desk)?;

    expect(desk, &format!("{UPDATE} --all --drain -- ssh {{node}} reboot"), 6, "whose reboot would end it")?;
    let output = expect(
        desk,
        &format!("{UPDATE} --all -- sh -c 'echo ran {{node}}; test {{node}} = n4'"),
        8,
        "updated: n4;",
    )?;
    ensure!(output.matches("\nran ").count() == 2, "the update went on after a failure");
    expect(
        desk,
        &format!("{UPDATE} --all -- ssh {{node}} systemctl restart blixardd"),
        0,
        "updated 4 nodes",
    )?;
    reboot_all(desk, servers)?;
    let requests = client.stop()?;
    println!("{} requests", requests.pages.len());
    ensure!(requests.failures.is_empty(), "requests failed: {:#?}", requests.failures);

    third.shell("systemctl stop blixardd")?;
    first.await_success("blixard vm list")?;
    expect(first, &format!("{UPDATE} n2 -- false"), 6, "updating n2 would cost the quorum: n3 is down")?;
    third.shell("systemctl start blixardd")?;
    await_voters(first, 3)?;
    let stop = format!("{UPDATE} --context cluster n4 --timeout 20s -- systemctl stop blixardd");
    expect(desk, &stop, 8, "timed out on n4 after 20s, waiting for the node's").map(drop)
}

/// Lets root on `desk` log in to each host by its name, also after a reboot.
fn trust(desk: &Host, hosts: &[Host]) -> anyhow::Result<()> {
    let key = desk.shell(
        "ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519; cat /root/.ssh/id_ed25519.pub
        printf 'StrictHostKeyChecking accept-new\nLogLevel error\n' > /root/.ssh/config",
    )?;
    for host in hosts {
        tap_guest::install(host)?;
        host.write("/root/.ssh/authorized_keys", &key, 0o600)?;
        host.shell("ssh-keygen -A; systemctl enable --now ssh blixardd")?;
        desk.shell(&format!("echo {} {} >> /etc/hosts", host.address(), host.name()))?;
    }
    Ok(())
}

fn reboot_all(desk: &Host, servers: &[Host; 3]) -> anyhow::Result<()> {
    let boots = || {
        servers
            .iter()
            .map(|host| host.shell("cat /proc/sys/kernel/random/boot_id"))
            .collect::<Result<Vec<_>, _>>()
    };
    let (before, leading) = (boots()?, leader(servers, desk)?.name());
    let script = format!(
        "{UPDATE} --context cluster n1 n2 n3 --drain -- ssh {{node}} reboot > /root/update.log 2>&1; echo $? > /root/update.status"
    );
    desk.run_ok(&["systemd-run", "--quiet", "--uid=root", "sh", "-c", &script])?;
    let mut order = Vec::new();
    // A container that reboots only ends, so this does the firmware's part.
    wait::until("the update to end", std::time::Duration::from_mins(12), || {
        let down: Vec<_> = servers.iter().filter(|host| !host.is_up()).collect();
        ensure!(down.len() < 2, "two hosts are down at once");
        order.extend(down.into_iter().filter(|host| host.boot().is_ok()).map(Host::name));
        let has_ended = desk.see("/root/update.status")?.exists();
        Ok(if has_ended {
            Seen::Done(())
        } else {
            Seen::Instead(std::fs::read_to_string(desk.see("/root/update.log")?).unwrap_or_default())
        })
    })?;
    let log = expect(desk, "cat /root/update.log; (exit $(cat /root/update.status))", 0, "updated 3 nodes")?;
    ensure!(log.contains("default/db stays on"), "the VM with a volume was not announced");
    ensure!(
        order.len() == 3 && order.last() == Some(&leading),
        "the leader {leading} was not last: {order:?}"
    );
    ensure!(boots()?.iter().all(|boot| !before.contains(boot)), "a host has not rebooted");
    let states = desk.shell("blixard node list; blixard vm list")?;
    let counts = ["ready", "cordoned", "healthy"].map(|word| states.matches(word).count());
    ensure!(counts == [3, 1, 4], "{states}");
    Ok(())
}
