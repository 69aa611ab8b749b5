//! The WireGuard link between hosts. It is the kernel's if possible, and otherwise `wireguard-go` in a unit.

mod peers;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use blixard_core::network::map::NetworkMap;
use blixard_core::network::peers::{PeerChanges, Peers};
use blixard_core::network::plan::{TUNNEL_LINK, Underlay};
use blixard_core::ports::host_network::{HostNetworkError, NetworkService, NetworkServices, ServiceKind};
use blixard_model::chain;

use crate::command::run;
use crate::forwarding::set_kernel_parameter;
use crate::host::{NetworkSettings, write_file};

const UNIT: &str = "blixard-wireguard.service";
const START_POLLS: u32 = 60;
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);
const DISCARD_PORT: u16 = 9;

/// What has been applied to the link.
#[derive(Default)]
pub(crate) struct Tunnel {
    public_key: Option<String>,
    /// The index of the link whose kernel settings are made. A link that was created again has another index.
    index: Option<String>,
    peers: Peers,
    /// The hosts' addresses of the peers that the link has just gained.
    new_peers: Vec<Ipv4Addr>,
}

impl Tunnel {
    pub(crate) async fn public_key(
        &mut self,
        settings: &NetworkSettings,
    ) -> Result<String, HostNetworkError> {
        if let Some(key) = &self.public_key {
            return Ok(key.clone());
        }
        let key = run("wg pubkey", &private_key(settings).await?).await?;
        Ok(self.public_key.insert(key.trim().to_owned()).clone())
    }

    pub(crate) async fn apply(
        &mut self,
        settings: &NetworkSettings,
        services: &dyn NetworkServices,
        map: &NetworkMap,
        underlay: &Underlay,
    ) -> Result<(), HostNetworkError> {
        if !map.needs_tunnel() {
            return self.remove(services).await;
        }
        let public_key = self.public_key(settings).await?;
        // The cluster allocates the host's address once the host has announced its key.
        if map.tunnel_of(settings.node).is_none() {
            return Ok(());
        }
        let index = match link_index().await {
            Some(index) => index,
            None => create(services).await?,
        };
        let mut device = peers::read().await?;
        if device.public_key != public_key || device.port != settings.port {
            let command =
                format!("wg set {TUNNEL_LINK} listen-port {} private-key /dev/stdin", settings.port);
            run(&command, &private_key(settings).await?).await?;
        }
        // WireGuard follows a peer that sends from another address, so compare the endpoint that was last set.
        for (key, peer) in &mut device.peers {
            peer.endpoint = peer.endpoint.and(self.peers.get(key).and_then(|set| set.endpoint));
        }
        let wanted = map.peers(settings.node, underlay);
        let tunnels = map.nodes.values().filter_map(|node| node.tunnel.as_ref());
        let new =
            tunnels.filter(|peer| wanted.contains_key(&peer.key) && !device.peers.contains_key(&peer.key));
        self.new_peers.extend(new.map(|peer| peer.address));
        peers::update(PeerChanges::between(&device.peers, &wanted)).await?;
        self.peers = wanted;
        if self.index.as_ref() != Some(&index) {
            // Lets a published port on 127.0.0.1 reach a VM on another host.
            set_kernel_parameter(services, &format!("net.ipv4.conf.{TUNNEL_LINK}.route_localnet=1")).await?;
            self.index = Some(index);
        }
        Ok(())
    }

    /// Starts a handshake with each new peer. After this host's reboot, a peer would otherwise send with its old session
    /// key for 15 s. The link must have its routes.
    pub(crate) fn greet_new_peers(&mut self) {
        for address in std::mem::take(&mut self.new_peers) {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0));
            if let Err(error) = socket.and_then(|socket| socket.send_to(&[], (address, DISCARD_PORT))) {
                tracing::debug!(%address, %error, "cannot start a handshake");
            }
        }
    }

    pub(crate) async fn remove(&mut self, services: &dyn NetworkServices) -> Result<(), HostNetworkError> {
        if link_index().await.is_some() {
            services.remove(UNIT).await.map_err(|error| HostNetworkError(chain(&error)))?;
        }
        if link_index().await.is_some() {
            run(&format!("ip link delete {TUNNEL_LINK}"), "").await?;
        }
        (self.index, self.peers) = (None, Peers::new());
        Ok(())
    }
}

async fn link_index() -> Option<String> {
    tokio::fs::read_to_string(format!("/sys/class/net/{TUNNEL_LINK}/ifindex")).await.ok()
}

/// Creates the link, and returns its index.
async fn create(services: &dyn NetworkServices) -> Result<String, HostNetworkError> {
    if run(&format!("ip link add {TUNNEL_LINK} type wireguard"), "").await.is_err() {
        let service = NetworkService {
            name: UNIT,
            description: "WireGuard for the Blixard cluster network".to_owned(),
            argv: ["wireguard-go", "--foreground", TUNNEL_LINK].map(str::to_owned).into(),
            kind: ServiceKind::Tunnel,
        };
        services.ensure(service).await.map_err(|error| HostNetworkError(chain(&error)))?;
    }
    for _ in 0..START_POLLS {
        if let Some(index) = link_index().await
            && run(&format!("wg show {TUNNEL_LINK} listen-port"), "").await.is_ok()
        {
            return Ok(index);
        }
        tokio::time::sleep(START_POLL_INTERVAL).await;
    }
    Err(HostNetworkError(format!(
        "the kernel has no WireGuard, and wireguard-go did not start: install it, or see `journalctl -u {UNIT}`"
    )))
}

async fn private_key(settings: &NetworkSettings) -> Result<String, HostNetworkError> {
    let file = &settings.key_file;
    match tokio::fs::read_to_string(file).await {
        Ok(key) => Ok(key.trim().to_owned()),
        Err(cause) if cause.kind() == ErrorKind::NotFound => {
            let key = run("wg genkey", "").await?;
            write_file(file, key.as_bytes(), 0o600)?;
            Ok(key.trim().to_owned())
        }
        Err(cause) => Err(HostNetworkError(format!("cannot read {}: {cause}", file.display()))),
    }
}
