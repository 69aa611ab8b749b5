//! The throughput of one TCP stream between two guests, on one host and across the tunnel.

use std::time::Duration;

use anyhow::Context as _;
use blixard_e2e::host::Host;
use blixard_e2e::step;
use serde_json::Value;

use super::setup::{Guest, Ours, Plain, TUNNEL_END};
use crate::Outcome;
use crate::outcome::{Better, Rounds};

const MUST: f64 = 0.9;
/// The duration of one transfer. Many short rounds cancel changes in the machine's speed better than a few long ones.
const SECONDS: &str = "1";
const TIMEOUT: Duration = Duration::from_secs(20);

/// A sender, and the address of an iperf3 server.
struct Path<'a> {
    host: &'a Host,
    /// The sender's network namespace. `None` for the host itself.
    namespace: Option<String>,
    to: &'a str,
}

impl<'a> Path<'a> {
    fn between(sender: &'a Guest<'_>, receiver: &'a Guest<'_>) -> anyhow::Result<Self> {
        receiver.spawn("taskset -c 0 iperf3 --server")?;
        Ok(Self { host: sender.host, namespace: Some(sender.namespace()), to: &receiver.address })
    }

    fn command(&self) -> String {
        let enter = self.namespace.as_ref().map_or_default(|name| format!("ip netns exec {name} "));
        format!("{enter}taskset -c 0 iperf3 --connect-timeout 2000 --time {SECONDS} --client {}", self.to)
    }

    /// Returns the rate at the receiver, in Gbit/s.
    fn transfer(&self) -> anyhow::Result<f64> {
        let command = self.command() + " --json";
        let json = self.host.run_within(TIMEOUT, &["sh", "-c", &command], &[])?.ok()?;
        let result: Value = serde_json::from_str(&json)?;
        let rate = result.pointer("/end/sum_received/bits_per_second").and_then(Value::as_f64);
        Ok(rate.with_context(|| format!("`{command}` printed no rate: {json}"))? / 1e9)
    }
}

pub(super) fn measure(
    ours: &Ours<'_>,
    plain: &Plain<'_>,
    rounds: u32,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let Plain { bridged: [bridged_from, bridged_to], tunneled: [tunneled_from, tunneled_to] } = plain;
    tunneled_to.host.shell("systemd-run --quiet taskset -c 0 iperf3 --server")?;
    let paths = [
        Path::between(&ours.sender, &ours.near)?,
        Path::between(bridged_from, bridged_to)?,
        Path::between(&ours.sender, &ours.far)?,
        Path::between(tunneled_from, tunneled_to)?,
        Path { host: tunneled_from.host, namespace: None, to: TUNNEL_END },
    ];
    // The first transfer waits for the server and the handshake, and makes `wireguard-go` allocate its buffers.
    paths.iter().try_for_each(|path| path.host.await_success(&path.command()).map(drop))?;

    let (mut one_host, mut two_hosts, mut without_guests) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        let mut rates = paths.each_ref().map(|path| (path, f64::NAN));
        let mut order = rates.each_mut();
        if !round.is_multiple_of(2) {
            order.reverse();
        }
        for (path, rate) in order {
            *rate = path.transfer()?;
        }
        let [near, bridge, far, tunnel, hosts] = rates.map(|(_, rate)| rate);
        step::say(&format!(
            "round {round}, Gbit/s: one host {near:.2}, bridge {bridge:.2}; two hosts {far:.2}, bare tunnel \
             {tunnel:.2}, without guests {hosts:.2}"
        ));
        one_host.push((near, bridge));
        two_hosts.push((far, tunnel));
        without_guests.push((far, hosts));
    }
    for (metric, pairs, must, goal) in [
        ("one host, against a bridge", one_host, MUST, 1.0),
        ("two hosts, against a bare tunnel", two_hosts, MUST, 1.0),
        // Only reported, because this baseline does not copy frames to and from guests.
        ("against a tunnel without guests", without_guests, 0.0, 0.0),
    ] {
        outcome.add_figures(&Rounds { metric, unit: "Gbit/s", pairs, must, goal }, Better::Higher);
    }
    Ok(())
}
