//! Published ports beside the hosts' own listeners, and UDP clients that keep their source port.

use anyhow::{Context as _, ensure};

use super::traffic::address_of;
use super::{IN_GUEST, Nodes, deploy, fetch};
use crate::expect_text;

/// Sends a datagram of one long-lived flow, and prints the reply.
fn exchange(address: &str, port: u16) -> String {
    format!("echo x | socat -t 0.5 - UDP4:{address}:{port},sourceport=40000")
}

pub(super) fn listener_takes_only_its_address(nodes: Nodes<'_>) -> anyhow::Result<()> {
    let Nodes { home, other, .. } = nodes;
    let listen = |user: &str, address: &str| {
        other.shell(&format!(
            "mkdir -p /run/listener; echo page of listener > /run/listener/index.html; \
             systemd-run --quiet --collect --unit=listener --uid={user} busybox httpd -f -p {address}:8080 -h /run/listener"
        ))
    };
    let answers =
        |address: &str, page: &str| format!("{} | grep '{page}'", fetch(&format!("{address}:8080")));

    listen("root", "127.0.0.53")?;
    other.await_success(&answers("127.0.0.53", "of listener"))?;
    other.shell(&answers("127.0.0.1", "page one"))?;
    home.shell(&answers(other.address(), "page one"))?;
    let conflict = "port 8080/tcp is not published on 127.0.0.53";
    for command in ["status", "events"] {
        home.await_success(&format!("blixard {command} | grep -w {} | grep '{conflict}'", other.name()))?;
    }
    expect_text(&deploy(nodes)?, &format!("warning: {}: {conflict}", other.name()))?;
    other.shell("systemctl stop listener")?;
    home.await_success("blixard events | grep port-conflict-ended; ! blixard status | grep conflict")?;

    listen("root", "0.0.0.0")?;
    home.await_success(&answers(other.address(), "of listener"))?;
    home.shell(&format!("{IN_GUEST} {}", answers(other.address(), "page one")))?;
    other.shell("systemctl stop listener")?;

    listen("65534", "0.0.0.0")?;
    home.await_success(
        "blixard status | grep 'user 65534'; (blixard network check 2>&1 || true) | grep 'user 65534'",
    )?;
    other.shell(&answers("127.0.0.1", "page one"))?;
    home.shell(&answers(other.address(), "page one"))?;
    home.shell("blixard vm stop web")?;
    other.await_success(&format!("! {}", fetch("127.0.0.1:8080")))?;
    other.shell("systemctl stop listener")?;
    home.shell("blixard vm start web")?;
    home.await_success("blixard network check").map(drop)
}

pub(super) fn udp_flow_follows_a_move(Nodes { home, other, server }: Nodes<'_>) -> anyhow::Result<()> {
    let flows =
        [home, other].map(|host| format!("{} | grep page", exchange(host.address(), 5300))).join("; ");
    server.await_success(&flows)?;
    for (from, to) in [(home, other), (other, home)] {
        home.shell(&format!(
            "blixard node cordon {0}; blixard vm restart web; blixard node uncordon {0}",
            from.name()
        ))?;
        home.await_success(&format!(
            "blixard vm list | grep -w web | grep -w healthy | grep -w {}",
            to.name()
        ))?;
        server.await_success(&flows)?;
        if to.name() == other.name() {
            // WireGuard lists a peer's addresses in the order in which they were added.
            let listed = home.shell("wg show blixard-wg allowed-ips")?;
            let last = listed.split_whitespace().last().unwrap_or_default();
            ensure!(last == format!("{}/32", address_of(home, "web")?), "the peer was rewritten: {listed}");
        }
    }
    Ok(())
}

pub(super) fn udp_flow_leaves_an_unhealthy_replica(
    Nodes { home, other, server }: Nodes<'_>,
) -> anyhow::Result<()> {
    let flow = exchange(other.address(), 5301);
    let reply = server.await_success(&format!("{flow} | grep page"))?;
    let first = reply.split_whitespace().last().context("the reply is empty")?;
    let healthy = u8::from(address_of(home, "pair-0")? == first);
    // The replica fails its health check, and still answers datagrams.
    other.shell(&format!(
        "nft 'table ip test {{ chain checks {{ type filter hook output priority 0; \
         ip daddr {first} tcp dport 80 reject with tcp reset; }}; }}'"
    ))?;
    server
        .await_success(&format!("{flow} | grep -w {}", address_of(home, &format!("pair-{healthy}"))?))
        .map(drop)
}
