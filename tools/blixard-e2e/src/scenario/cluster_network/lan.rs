//! A real guest with `network.mode = "lan"`. A namespace with a DHCP server stands in for the LAN.

use anyhow::ensure;

use super::super::Context;
use super::super::guest::Guest;
use crate::fixture::{self, Fixture};
use crate::host::Host;

const DHCP: &str =
    "interface wire\nstart 10.82.0.50\nend 10.82.0.50\nlease_file /run/leases\noption subnet 255.255.255.0\n";

/// Gives the host an interface `lan0`, which leads to the namespace `lan` with the address 10.82.0.1.
pub(in crate::scenario) fn add_lan(host: &Host) -> anyhow::Result<()> {
    host.shell(
        "ip netns add lan; ip link add lan0 up type veth peer name wire netns lan; \
         ip -n lan address add 10.82.0.1/24 dev wire; ip -n lan link set wire up",
    )
    .map(drop)
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    add_lan(host)?;
    host.write("/run/dhcp.conf", DHCP, 0o644)?;
    host.shell("touch /run/leases; systemd-run --quiet ip netns exec lan busybox udhcpd -f /run/dhcp.conf")?;
    host.install_blixard_with(&context.binaries()?, "[node]\nname = \"n1\"\n[network]\nlan = \"lan0\"\n")?;
    let flake = fixture::prepare(host, Fixture::Network)?;
    host.write(&format!("{flake}/on-lan"), "", 0o644)?;
    host.run_ok(&["blixard", "deploy", &flake])?;

    let mac = || host.await_success("ip netns exec lan curl -fsS --max-time 2 10.82.0.50/mac");
    let first = mac()?;
    ensure!(first.trim().len() == 17 && !first.contains("02:62:6c:78:00:01"), "the MAC address is {first}");
    host.run_ok(&["blixard", "vm", "restart", "shop/printer"])?;
    Guest { host, name: "shop/printer" }.await_status("healthy")?;
    ensure!(mac()? == first, "the restart changed the MAC address");

    host.run_ok(&["blixard", "vm", "delete", "--yes", "shop/printer"])?;
    host.await_success("! ip netns | grep blixard").map(drop)
}
