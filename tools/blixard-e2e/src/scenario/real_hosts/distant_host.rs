//! Every packet of a host is delayed.

use anyhow::ensure;

use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, bootstrap_config, join_with};
use crate::tap_guest;

const RELAXED: &str = "[fencing]\nprofile = \"relaxed\"\n";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, host] = &context.hosts()?;
    host.write("/root/delay.pl", include_str!("delay.pl"), 0o644)?;
    host.shell(&format!(
        "for tap in near far; do ip tuntap add $tap mode tap; done; ip link add lan up arp off type bridge
        for link in host0 near; do ip link set $link master lan up; done
        ip address flush dev host0; ip address add {}/24 dev far; ip link set far up; systemd-run perl /root/delay.pl",
        host.address()
    ))?;
    server.await_success(&format!("ping -c 1 {} | grep 'time=6.. ms'", host.address()))?;
    server.install_blixard_with(&binaries, &(bootstrap_config(server, Kind::Builds) + RELAXED))?;
    server.shell("blixard cluster init; printf swordfish | blixard secret set password")?;
    join_with(host, &binaries, server, Kind::Host, RELAXED)?;
    await_ready(server, host)?;

    tap_guest::install(host)?;
    let script = &format!("exec perl {} one", tap_guest::SERVER);
    let spec = r#"identity = { }; network = { }; ports.http = { port = 80; publish = 8080; }; secrets = [ "password" ];"#;
    let flake =
        runners::write(server, &[Runner::agent("agent"), Runner { name: "web", build: "", script, spec }])?;
    let printed = server
        .shell(&format!("blixard deploy {flake} 2>&1; curl -sS {}:8080 | grep page", host.address()))?;
    ensure!(!printed.contains("warning"), "{printed}");
    host.shell("systemctl restart blixardd; blixard vm list")?;
    server.shell("blixard vm exec -n agent -- true; blixard status; blixard vm stop web")?;
    let journal = host.journal("blixardd")?;
    ensure!(!journal.contains("timed out") && !journal.contains("cannot extend the lease"), "{journal}");
    Ok(())
}
