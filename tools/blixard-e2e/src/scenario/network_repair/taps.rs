//! Other programs' firewalls, and guests with their own taps.

use super::firewall::{await_problem, load};
use crate::host::Host;
use crate::runners::{self, Runner, pinned_to};

const SENDER: &str = "/usr/local/lib/tap-sender.pl";

/// Docker's policy also applies to a bridge, which needs no cluster network.
pub(super) fn filtered_bridge_is_a_problem(home: &Host) -> anyhow::Result<()> {
    home.shell("ip link add lan7 up type bridge nf_call_iptables 1")?;
    let spec = format!(
        r#"interfaces = [ {{ kind = "tap"; id = "vm-lan7"; mac = "02:00:00:00:00:01"; bridge = "lan7"; }} ]; {}"#,
        pinned_to(home)
    );
    let flake = runners::write(home, &[Runner::sleeper("bridged").with_spec(&spec)])?;
    home.shell(&format!("blixard deploy {flake}"))?;
    home.await_success("ip link show master lan7 | grep bx-probe")?;
    home.shell("ip link show lan7 | grep fe:ff:ff:ff:ff:fd; blixard network check")?;
    home.shell("ip link set vm-lan7 mtu 9000; ip link show lan7 | grep 'mtu 9000'")?;
    load(home, "policy drop")?;
    await_problem(home, "between the ports of the bridge lan7")?;
    home.await_success("{ blixard doctor || true; } | grep 'failed  *network .*lan7'")?;
    home.shell("nft add rule ip other c iifname lan7 oifname lan7 accept")?;
    home.await_success("blixard network check")?;
    home.shell("blixard vm delete --yes bridged")?;
    home.await_success("! ip link | grep bx-probe && ! nft list tables | grep -v forwarding | grep blixard")
        .map(drop)
}

/// One guest is on a bridge and one on a routed tap. The first starts while a VPN has the way out. Neither way leads anywhere.
pub(super) fn blocked_way_out_is_a_problem(home: &Host) -> anyhow::Result<()> {
    home.write(SENDER, include_str!("sender.pl"), 0o644)?;
    home.shell(
        "sysctl net.ipv4.conf.default.forwarding=1; \
         ip link add up0 up type veth peer name up1; ip link set up1 up; \
         ip address add 198.51.100.2/24 dev up0; ip route add default via 198.51.100.1 dev up0; \
         ip link add nat7 address 02:00:00:00:07:01 up type bridge; ip address add 10.83.0.1/24 dev nat7",
    )?;
    load(home, "policy drop")?;
    let spec = |id: &str, keys: &str| {
        format!(r#"interfaces = [ {{ kind = "tap"; id = "{id}"; {keys} }} ]; {}"#, pinned_to(home))
    };
    let bridged = Runner {
        script: &format!("exec perl {SENDER} vm-nat7 10.83.0.7 02:00:00:00:07:01 192.0.2.1"),
        spec: &spec("vm-nat7", r#"mac = "02:00:00:00:00:01"; bridge = "nat7";"#),
        ..Runner::sleeper("bridged")
    };
    let routed = Runner {
        script: &format!("exec perl {SENDER} vm-8 10.84.0.8 02:00:00:00:08:01 172.16.0.1"),
        spec: &spec("vm-8", r#"mac = "02:00:00:00:00:02";"#),
        ..Runner::sleeper("routed")
    };
    runners::deploy(home, &[bridged, routed])?;
    // The second guest's frames are still addressed to another router.
    home.shell("ip address add 10.84.0.1/32 dev vm-8; ip route add 10.84.0.8 dev vm-8")?;
    await_problem(home, "connections of the VMs on nat7 (123/udp, 443/tcp): accept")?;
    home.shell("ip link delete vpn0; ip link set vm-8 address 02:00:00:00:08:01")?;
    await_problem(home, "connections of the VMs on nat7, vm-8")?;
    home.await_success("{ blixard status || true; } | grep 'nat7, vm-8'")?;

    load(home, "policy drop; iifname nat7 accept; iifname vm-8 ip saddr 10.84.0.8 accept")?;
    await_problem(home, "replies to the VMs on nat7, vm-8: accept")?;
    home.shell(
        "nft insert rule ip other c ct state established accept; \
         nft 'table ip other { chain late { type filter hook postrouting priority 200; ip ttl < 4 counter; }; }'",
    )?;
    home.await_success("blixard network check")?;
    home.shell("nft list chain ip other late | grep 'packets 0'")?;
    home.shell("sysctl net.ipv4.conf.nat7.forwarding=0")?;
    await_problem(home, "forwarding is off for nat7")?;
    home.shell("sysctl net.ipv4.conf.nat7.forwarding=1")?;
    // Addresses outside the bridge's subnet do not stand for its guests.
    home.shell(
        "for last in 1 2 3; do nft add element ip blixard_probe senders \"{ 10.0.0.$last . nat7 }\"; done; \
         nft insert rule ip other c iifname nat7 ip saddr != 10.83.0.0/24 drop",
    )?;
    home.await_success("blixard network check")?;
    // With NAT, no real reply arrives for a guest's address.
    home.shell(
        "nft 'table ip other { chain n { type nat hook postrouting priority 100; oifname up0 masquerade; }; \
         chain early { type filter hook prerouting priority -300; iifname up0 ip daddr 10.0.0.0/8 drop; }; }'",
    )?;
    home.shell("blixard network check")?;

    load(home, "policy drop")?;
    await_problem(home, "accept only their packets from and to 192.0.0.8")?;
    load(home, "policy drop; ip saddr 192.0.0.8 accept; ip daddr 192.0.0.8 accept")?;
    home.await_success("blixard network check")?;
    home.shell("blixard vm delete --yes bridged routed")?;
    home.await_success("! ip link | grep bx-probe && ! nft list tables | grep -v forwarding | grep blixard")
        .map(drop)
}
