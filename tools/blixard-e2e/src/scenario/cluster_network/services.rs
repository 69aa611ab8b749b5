//! UDP ports, and the diagnoses of `network check`.

use anyhow::ensure;

use super::super::cluster::LIMIT;
use super::{Shell, seen};
use crate::host::Host;
use crate::wait;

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
