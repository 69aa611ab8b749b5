//! Connects the node to the machine's network with pasta, and opens its ports on the machine's loopback address.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use tokio::process::Child;

use crate::error::{Error, Result};
use crate::needs::{Port, Protocol};
use crate::program;

/// Without root, no lower port can be opened.
const UNPRIVILEGED: u16 = 1024;
const PRIVILEGED_OFFSET: u16 = 8000;
const ATTEMPTS: usize = 1000;
/// nix/local/node.nix has the same name server. The node cannot reach the machine's own ports on loopback.
const NETWORK: &str = "--foreground --quiet --config-net --ipv4-only --no-map-gw --address 10.0.2.15 --netmask 24 \
                       --gateway 10.0.2.2 --dns-forward 10.0.2.3 --tcp-ns none --udp-ns none";

#[derive(Default)]
pub(crate) struct Network {
    /// The machine's port for each of the node's.
    pub(crate) forwarded: BTreeMap<Port, u16>,
    pasta: Option<Child>,
}

impl Network {
    /// Connects the namespace of the process `init`. pasta cannot change its ports, so other ports need a restart.
    pub(crate) async fn connect(&mut self, init: u32, ports: &BTreeSet<Port>, runtime: &Path) -> Result {
        let is_running = self.pasta.as_mut().is_some_and(|pasta| matches!(pasta.try_wait(), Ok(None)));
        if is_running && self.forwarded.keys().eq(ports) {
            return Ok(());
        }
        self.disconnect().await;
        self.forwarded = choose(ports, &self.forwarded, is_free)?;
        let [log, ready] = ["pasta.log", "pasta.pid"].map(|name| runtime.join(name));
        let _ = std::fs::remove_file(&ready);
        let mut command = program::command("pasta");
        command.args(NETWORK.split_whitespace()).args(arguments(&self.forwarded)).arg("--pid").arg(&ready);
        command.arg(init.to_string()).process_group(0);
        command.stderr(File::create(&log).map_err(Error::file("create", &log))?);
        let pasta = self.pasta.insert(command.spawn().map_err(program::failed("pasta"))?);
        while !ready.metadata().is_ok_and(|file| file.len() > 0) {
            if tokio::time::timeout(Duration::from_millis(10), pasta.wait()).await.is_ok() {
                return Err(Error::Network(
                    std::fs::read_to_string(&log).unwrap_or_default().trim().to_owned(),
                ));
            }
        }
        Ok(())
    }

    pub(crate) async fn disconnect(&mut self) {
        if let Some(mut pasta) = self.pasta.take() {
            let _ = pasta.kill().await;
        }
    }
}

fn arguments(forwarded: &BTreeMap<Port, u16>) -> Vec<String> {
    let of = |(flag, protocol)| {
        let ports = forwarded.iter().filter(|(inner, _)| inner.protocol == protocol);
        let words: Vec<_> =
            ports.map(|(inner, outer)| format!("{flag}=127.0.0.1/{outer}:{}", inner.number)).collect();
        // The default would open whatever listens in the node, on every address.
        if words.is_empty() { vec![format!("{flag}=none")] } else { words }
    };
    [("--tcp-ports", Protocol::Tcp), ("--udp-ports", Protocol::Udp)].into_iter().flat_map(of).collect()
}

/// Gives each port its earlier number, or else its own, or else the next free one.
fn choose(
    ports: &BTreeSet<Port>,
    earlier: &BTreeMap<Port, u16>,
    is_free: impl Fn(Port) -> bool,
) -> Result<BTreeMap<Port, u16>> {
    let mut ordered: Vec<Port> = ports.iter().copied().collect();
    // The ports that must move choose last, so that they displace no other.
    ordered.sort_by_key(|port| {
        let is_new = !earlier.contains_key(port);
        let is_privileged = port.number < UNPRIVILEGED;
        let is_in_use = !is_free(*port);
        (is_new, is_privileged, is_in_use)
    });
    let mut taken = BTreeSet::new();
    let mut chosen = BTreeMap::new();
    for port in ordered {
        let usual = if port.number < UNPRIVILEGED { port.number + PRIVILEGED_OFFSET } else { port.number };
        let candidates = earlier.get(&port).copied().into_iter().chain(usual..=u16::MAX).take(ATTEMPTS);
        let mut candidates = candidates.map(|number| Port { number, ..port });
        let outer = candidates
            .find(|outer| !taken.contains(outer) && is_free(*outer))
            .ok_or(Error::NoFreePort(usual))?;
        taken.insert(outer);
        chosen.insert(port, outer.number);
    }
    Ok(chosen)
}

/// A node that is installed on this machine redirects its published ports without listening on them. So a port is free
/// only if what is sent to it arrives.
fn is_free(port: Port) -> bool {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.number));
    let timeout = Duration::from_millis(200);
    let arrives = || -> std::io::Result<()> {
        match port.protocol {
            Protocol::Tcp => {
                let listener = TcpListener::bind(address)?;
                listener.set_nonblocking(true)?;
                let _client = TcpStream::connect_timeout(&address, timeout)?;
                listener.accept().map(drop)
            }
            Protocol::Udp => {
                let socket = UdpSocket::bind(address)?;
                socket.set_read_timeout(Some(timeout))?;
                socket.send_to(&[], address)?;
                socket.recv(&mut [0]).map(drop)
            }
        }
    };
    arrives().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Machine;

    const fn tcp(number: u16) -> Port {
        Port { protocol: Protocol::Tcp, number }
    }

    #[test]
    fn moved_port_takes_no_other_ports_number() {
        let ports = [80, 8080, 8081].map(tcp).into();
        let chosen = choose(&ports, &BTreeMap::new(), |port| port.number != 8080).unwrap();
        assert_eq!(chosen, [(tcp(80), 8083), (tcp(8080), 8082), (tcp(8081), 8081)].into());
        assert_eq!(choose(&ports, &chosen, |_| true).unwrap(), chosen, "open pages stay valid");
    }

    #[test]
    fn nothing_but_the_chosen_ports_opens_and_only_on_loopback() {
        assert_eq!(
            arguments(&[(tcp(80), 8080)].into()),
            ["--tcp-ports=127.0.0.1/8080:80", "--udp-ports=none"]
        );
    }

    #[test]
    fn port_with_a_listener_is_not_free() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(!is_free(tcp(listener.local_addr().unwrap().port())));
    }

    #[test]
    fn bound_udp_port_is_not_free() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(!is_free(Port { protocol: Protocol::Udp, number: socket.local_addr().unwrap().port() }));
    }

    #[tokio::test]
    async fn pasta_restarts_only_when_the_ports_change() {
        let machine = Machine::new();
        let runtime = machine.path("");
        let mut network = Network::default();
        for _ in 0..2 {
            network.connect(4242, &BTreeSet::new(), &runtime).await.unwrap();
        }
        assert_eq!(machine.calls("pasta").len(), 1);

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = tcp(listener.local_addr().unwrap().port());
        network.connect(4242, &[taken].into(), &runtime).await.unwrap();
        let outer = network.forwarded[&taken];
        assert_ne!(outer, taken.number);
        assert!(
            machine.calls("pasta")[1].contains(&format!(" --tcp-ports=127.0.0.1/{outer}:{} ", taken.number))
        );
    }

    #[tokio::test]
    async fn failure_of_pasta_shows_its_log() {
        let machine = Machine::new();
        machine.program("pasta", "echo 'no route' >&2; exit 1");
        let error = Network::default().connect(4242, &BTreeSet::new(), &machine.path("")).await.unwrap_err();
        assert_eq!(error.report(), "error: cannot connect the private node to the network: no route");
    }
}
