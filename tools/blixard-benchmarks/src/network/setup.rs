//! Creates the guests of both sides: VMs on two hosts with Blixard, and their baselines on two hosts without it.
//!
//! The baselines have their own hosts, so that Blixard's rules and connection tracking do not slow them down.

use anyhow::{Context as _, anyhow};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::runners::{self, Runner};
use blixard_e2e::scenario::{Kind, await_ready, init, join_with};
use serde_json::Value;

/// The gateway of the default address range.
pub(super) const GATEWAY: &str = "10.213.0.1";
/// The default MTU of WireGuard, which the cluster network gives to all guests.
const TUNNEL_MTU: &str = "1420";
const ETHERNET_MTU: &str = "1500";
/// The host's own network namespace.
const HOST_NAMESPACE: &str = "/proc/1/ns/net";
/// The address of the second baseline host inside the bare tunnel.
pub(super) const TUNNEL_END: &str = "10.91.2.1";

const GUEST_SCRIPT: &str = "/root/guest.sh";
const FIRST_PUBLISHED_PORT: u16 = 8080;

/// Passes until the file `failures` exists. Then it fails, and appends the time in microseconds to that file.
const HEALTH_CGI: &str = r#"#!/bin/bash
if [ -e ../failures ]; then echo "${EPOCHREALTIME/./}" >> ../failures; printf 'Status: 503\r\n'; fi
printf 'Content-Type: text/plain\r\n\r\n'
"#;

/// A network namespace that stands in for a guest.
pub(super) struct Guest<'a> {
    pub(super) host: &'a Host,
    pub(super) name: String,
    pub(super) address: String,
}

/// A VM with a health check and a published port.
pub(super) struct Service<'a> {
    pub(super) guest: Guest<'a>,
    pub(super) port: u16,
}

/// The guests of the hosts with Blixard. `sender` and `near` share the first host, and `far` is on the second.
pub(super) struct Ours<'a> {
    pub(super) sender: Guest<'a>,
    pub(super) near: Guest<'a>,
    pub(super) far: Guest<'a>,
    pub(super) services: Vec<Service<'a>>,
}

/// The guests of the hosts without Blixard. Each pair is a sender and a receiver.
pub(super) struct Plain<'a> {
    pub(super) bridged: [Guest<'a>; 2],
    pub(super) tunneled: [Guest<'a>; 2],
}

impl Guest<'_> {
    pub(super) fn namespace(&self) -> String {
        format!("guest-{}", self.name)
    }

    /// Starts a server in the guest.
    pub(super) fn spawn(&self, command: &str) -> anyhow::Result<()> {
        let namespace = self.namespace();
        self.host.shell(&format!("systemd-run --quiet ip netns exec {namespace} {command}")).map(drop)
    }

    /// The directory that a service serves over HTTP.
    pub(super) fn directory(&self) -> String {
        format!("/root/{}", self.name)
    }
}

pub(super) fn with_blixard<'a>(
    hosts: [&'a Host; 2],
    binaries: &Binaries,
    services: u16,
) -> anyhow::Result<Ours<'a>> {
    let [first, second] = hosts;
    // Each VM requests a core.
    let settings = "[host]\ncpu_overcommit = 16\n";
    init(first, binaries, Kind::AllRoles, settings)?;
    join_with(second, binaries, first, Kind::Host, settings)?;
    hosts.iter().try_for_each(|host| await_ready(first, host))?;
    let clients = [("sender", first), ("near", first), ("far", second)];
    let mut specs: Vec<_> = clients.iter().map(|(name, host)| ((*name).to_owned(), spec(host))).collect();
    let ports = FIRST_PUBLISHED_PORT..FIRST_PUBLISHED_PORT + services;
    let services: Vec<_> = ports.zip([second, first].into_iter().cycle()).collect();
    let service_name = |port: u16| format!("web-{port}");
    for (port, host) in &services {
        let health = r#"health = { activeForMs = 0; checks = [ { kind = "http"; port = 80; path = "/cgi-bin/health"; } ]; };"#;
        let spec = format!("{} {health} ports.http = {{ port = 80; publish = {port}; }};", spec(host));
        specs.push((service_name(*port), spec));
    }
    let runners: Vec<_> = specs.iter().map(|(name, spec)| Runner::sleeper(name).with_spec(spec)).collect();

    // The deployment waits for the health checks, which pass only once the guests are connected.
    std::thread::scope(|scope| {
        let deployment = scope.spawn(|| runners::deploy(first, &runners));
        let connect = || {
            let [sender, near, far] = clients.map(|(name, host)| attach(host, name));
            let services =
                services.iter().map(|&(port, host)| serve(attach(host, &service_name(port))?, port));
            anyhow::Ok(Ours {
                sender: sender?,
                near: near?,
                far: far?,
                services: services.collect::<Result<_, _>>()?,
            })
        };
        let ours = connect();
        deployment.join().map_err(|_| anyhow!("the thread of the deployment panicked"))??;
        ours
    })
}

fn spec(host: &Host) -> String {
    format!("identity = {{ }}; network = {{ }}; {}", runners::pinned_to(host))
}

/// Waits until Blixard has created a VM's links, and connects a guest to its tap.
fn attach<'a>(host: &'a Host, name: &str) -> anyhow::Result<Guest<'a>> {
    let namespace = format!("blixard-default.{name}");
    host.await_success(&format!("ip -n {namespace} link show outer | grep -q LOWER_UP"))?;
    let shown: Value = serde_json::from_str(&host.run_ok(&["blixard", "vm", "show", "-o", "json", name])?)?;
    let address =
        shown.get("address").and_then(Value::as_str).with_context(|| format!("{name} has no address"))?;
    let tap = Tap { namespace: &format!("/run/netns/{namespace}"), name: "guest0", mtu: TUNNEL_MTU };
    connect(host, name, &tap, &format!("{address}/32"), GATEWAY)
}

fn serve(guest: Guest<'_>, port: u16) -> anyhow::Result<Service<'_>> {
    let directory = guest.directory();
    guest.host.write(&format!("{directory}/cgi-bin/health"), HEALTH_CGI, 0o755)?;
    guest.host.write(&format!("{directory}/index.html"), &guest.name, 0o644)?;
    guest.spawn(&format!("busybox httpd -f -h {directory}"))?;
    Ok(Service { guest, port })
}

pub(super) fn without_blixard(hosts: [&Host; 2]) -> anyhow::Result<Plain<'_>> {
    let [first, second] = hosts;
    first.shell(
        "sysctl -q -e -w net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-arptables=0
         ip link add br0 up type bridge",
    )?;
    let bridged = |number: u8| {
        let name = format!("bridged{number}");
        first.shell(&format!(
            "ip tuntap add dev {name} mode tap vnet_hdr; ip link set {name} master br0 up"
        ))?;
        let tap = Tap { namespace: HOST_NAMESPACE, name: &name, mtu: ETHERNET_MTU };
        connect(first, &name, &tap, &format!("10.90.0.{number}/24"), "10.90.0.1")
    };
    let key = |host: &Host| host.shell("umask 077; wg genkey | tee /root/key | wg pubkey | tr -d '\\n'");
    let (first_key, second_key) = (key(first)?, key(second)?);
    let tunneled = [tunneled(first, 1, second, &second_key)?, tunneled(second, 2, first, &first_key)?];
    Ok(Plain { bridged: [bridged(2)?, bridged(3)?], tunneled })
}

/// Creates one end of the bare tunnel, and a guest in `10.91.SUBNET.0/24` whose tap is routed into it.
fn tunneled<'a>(host: &'a Host, subnet: u8, peer: &Host, peer_key: &str) -> anyhow::Result<Guest<'a>> {
    // Like Blixard, prefer the kernel's WireGuard.
    host.shell("ip link add wg0 type wireguard || systemd-run --quiet wireguard-go --foreground wg0")?;
    host.await_success("wg show wg0")?;
    let (gateway, endpoint) = (format!("10.91.{subnet}.1"), peer.address());
    host.shell(&format!(
        "wg set wg0 private-key /root/key listen-port 7441 peer {peer_key} allowed-ips 10.91.0.0/16 endpoint {endpoint}:7441
         ip link set wg0 mtu {TUNNEL_MTU} up
         ip tuntap add dev tunneled mode tap vnet_hdr
         ip link set tunneled mtu {TUNNEL_MTU} up
         ip address add {gateway}/24 dev tunneled
         ip route add 10.91.0.0/16 dev wg0 src {gateway}
         sysctl -q -w net.ipv4.ip_forward=1"
    ))?;
    let tap = Tap { namespace: HOST_NAMESPACE, name: "tunneled", mtu: TUNNEL_MTU };
    connect(host, "tunneled", &tap, &format!("10.91.{subnet}.2/24"), &gateway)
}

/// The tap that a hypervisor would open.
struct Tap<'a> {
    /// The path of its network namespace.
    namespace: &'a str,
    name: &'a str,
    mtu: &'a str,
}

fn connect<'a>(
    host: &'a Host,
    name: &str,
    tap: &Tap<'_>,
    cidr: &str,
    gateway: &str,
) -> anyhow::Result<Guest<'a>> {
    host.write(GUEST_SCRIPT, include_str!("guest.sh"), 0o755)?;
    host.run_ok(&[GUEST_SCRIPT, name, tap.namespace, tap.name, cidr, gateway, tap.mtu])?;
    let (address, _) = cidr.split_once('/').with_context(|| format!("{cidr} has no prefix length"))?;
    Ok(Guest { host, name: name.to_owned(), address: address.to_owned() })
}
