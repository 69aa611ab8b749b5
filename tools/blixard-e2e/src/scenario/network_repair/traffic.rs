//! Helpers for scenarios that watch the traffic of VMs on taps.

use anyhow::ensure;

use super::super::cluster::text;
use crate::host::Host;
use crate::scenario::guest::Guest;

/// Nix attributes for a VM on the cluster network. `kind` is `constraints` or `preferences`.
pub(in crate::scenario) fn on_node(kind: &str, host: &Host) -> String {
    format!(
        r#"identity = {{ }}; network = {{ }};
        placement.{kind} = [ {{ label = "blixard/node"; operator = "in"; values = [ "{}" ]; }} ];"#,
        host.name()
    )
}

pub(in crate::scenario) fn address_of(caller: &Host, vm: &str) -> anyhow::Result<String> {
    let shown = Guest { host: caller, name: vm }.shown()?;
    Ok(text(&shown, "address").to_owned())
}

/// Echo requests from a host, for at most five minutes.
pub(in crate::scenario) struct Pings<'a>(&'a Host);

impl<'a> Pings<'a> {
    pub(in crate::scenario) fn start(
        host: &'a Host,
        address: &str,
        interval_seconds: f64,
    ) -> anyhow::Result<Self> {
        host.await_success(&format!("ping -c 1 -W 2 {address}"))?;
        let ping = format!("exec ping -n -i {interval_seconds} -w 300 {address} > /run/pings");
        host.run_ok(&["systemd-run", "--quiet", "--collect", "--unit=pings", "sh", "-c", &ping])?;
        host.await_success("grep -q icmp_seq /run/pings")?;
        Ok(Self(host))
    }

    /// Fails if a reply is missing before the last one.
    pub(in crate::scenario) fn stop_without_loss(self) -> anyhow::Result<()> {
        let replies = self.0.shell(r"systemctl stop pings; grep -oP 'icmp_seq=\K\d+(?= ttl)' /run/pings")?;
        let mut numbers: Vec<usize> = replies.lines().map(str::parse).collect::<Result<_, _>>()?;
        numbers.sort_unstable();
        let lost = (1..).zip(&numbers).find(|(expected, number)| expected != *number);
        let lost = lost.map(|(expected, _)| expected);
        ensure!(lost.is_none(), "echo request {lost:?} of {} got no reply", numbers.len());
        Ok(())
    }
}
