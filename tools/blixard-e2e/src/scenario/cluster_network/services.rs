//! DNS forwarding, UDP ports and the diagnoses of `network check`.

use anyhow::ensure;

use super::super::cluster::LIMIT;
use super::{Shell, seen};
use crate::host::Host;
use crate::wait;

/// A name server that answers every UDP query with 192.0.2.99.
const RESOLVER: &str = r#"use IO::Socket::INET;
my $socket = IO::Socket::INET->new(LocalAddr => "127.0.0.77:53", Proto => "udp") or die;
while ($socket->recv(my $query, 512)) {
    my $question = substr($query, 12, index($query, "\0", 12) - 7);
    my $answer = pack("nnnNnC4", 0xc00c, 1, 1, 60, 4, 192, 0, 2, 99);
    $socket->send(substr($query, 0, 2) . pack("n5", 0x8180, 1, 1, 0, 0) . $question . $answer);
}"#;

/// A query for the address of `web`, framed for TCP.
const TCP_QUERY: &str = r"\0\25\0\1\1\0\0\1\0\0\0\0\0\0\3web\0\0\1\0\1";

pub(super) fn other_names_go_to_the_hosts_resolver(host: &Host, web: &Shell<'_>) -> anyhow::Result<()> {
    host.write("/run/resolver.pl", RESOLVER, 0o644)?;
    host.shell("rm -f /etc/resolv.conf; systemd-run --quiet perl /run/resolver.pl")?;
    host.write("/etc/resolv.conf", "nameserver 127.0.0.77\n", 0o644)?;
    host.await_success("dig +short @127.0.0.77 www.example.org | grep 192.0.2.99")?;
    let found = web.run("nslookup -type=a www.example.org")?;
    ensure!(found.contains("192.0.2.99"), "the query was not forwarded: {found}");

    let reply =
        web.run(&format!("(printf '{TCP_QUERY}'; sleep 1) | nc 10.213.0.1 53 | tail -c 4 | od -An -tu1"))?;
    let address = reply.split_whitespace().take(4).collect::<Vec<_>>().join(".");
    ensure!(address == web.address, "DNS over TCP answered {reply}");
    Ok(())
}

/// Breaks the firewall of `faulty` in three ways.
pub(super) fn check_names_each_cause(caller: &Host, faulty: &Host) -> anyhow::Result<()> {
    for (hook, rule, cause) in [
        ("input", "udp dport 7441 drop", "UDP port 7441"),
        ("input", "udp dport 7441 meta length > 1000 drop", "MTU of 1500"),
        ("forward", "policy drop", "chain faulty in table test drops forwarded packets"),
    ] {
        let table =
            format!("table ip test {{ chain faulty {{ type filter hook {hook} priority 0; {rule}; }}; }}");
        faulty.run_ok(&["nft", &table])?;
        let output = caller.run(&["blixard", "network", "check"])?;
        faulty.run_ok(&["nft", "delete table ip test"])?;
        let printed = output.stdout + &output.stderr;
        ensure!(output.status.code() == Some(8) && printed.contains(cause), "with `{rule}`: {printed}");
    }
    caller.await_success("blixard network check").map(drop)
}

/// A client that keeps one source port starts sending while `web` is unhealthy.
pub(super) fn udp_flow_reaches_recovered_vm(client: &Host, web: &Shell<'_>) -> anyhow::Result<()> {
    let send = || client.shell("echo x | socat -u - UDP4-SENDTO:10.81.2.2:5300,sourceport=40000 || true");
    // Nothing listens in the guest, so its kernel counts each datagram in the column `NoPorts`.
    let received = || web.run("awk '/^Udp: [0-9]/ { print $3 }' /proc/net/snmp");
    let before = received()?;
    send()?;
    ensure!(received()? == before, "an unhealthy VM got a datagram from its published port");
    web.run("touch /www/healthz")?;
    wait::until("a datagram to arrive", LIMIT, || {
        send()?;
        Ok(seen(received()? != before, "none"))
    })
}
