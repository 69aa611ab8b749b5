//! Finds the host's own programs that listen on a published port.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use blixard_core::model::PortConflict;
use blixard_core::network::map::NetworkMap;
use blixard_core::ports::host_network::HostNetworkError;
use blixard_model::definition::Protocol;
use blixard_model::network::DNS_PORT;

use crate::command::run;
use crate::interfaces::Interfaces;

/// The default of `net.ipv4.ip_unprivileged_port_start`.
const FIRST_USER_PORT: u16 = 1024;
/// Lower IDs belong to system services.
const FIRST_USER_ID: u32 = 1000;

pub(crate) async fn conflicts(
    map: &NetworkMap,
    interfaces: &Interfaces,
) -> Result<BTreeSet<PortConflict>, HostNetworkError> {
    let published = map.published_ports();
    if published.is_empty() {
        return Ok(BTreeSet::new());
    }
    // Unlike /proc/net, `ss` shows a socket's interface, and whether an IPv6 socket also accepts IPv4.
    let sockets = run("ss --no-header --numeric --extended --listening --tcp --udp", "").await?;
    let setting = tokio::fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start").await;
    let first_user_port = setting.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(FIRST_USER_PORT);
    let listeners = sockets.lines().filter_map(|line| parse(line, interfaces, first_user_port)).flatten();
    Ok(listeners.filter(|listener| published.contains(&(listener.protocol, listener.port))).collect())
}

/// No VM may receive the traffic for the proxy or the name server on loopback, even while those restart.
pub(crate) fn reserve_own(
    map: &NetworkMap,
    proxy: Option<SocketAddrV4>,
    conflicts: &mut BTreeSet<PortConflict>,
) {
    let (names, published) = (SocketAddrV4::new(Ipv4Addr::LOCALHOST, DNS_PORT), map.published_ports());
    let dns = [(Protocol::Udp, names), (Protocol::Tcp, names)];
    for (protocol, socket) in dns.into_iter().chain(proxy.map(|socket| (Protocol::Tcp, socket))) {
        let port = socket.port();
        let address = *socket.ip();
        if published.contains(&(protocol, port)) {
            conflicts
                .retain(|other| (other.protocol, other.port, other.address) != (protocol, port, address));
            conflicts.insert(PortConflict { protocol, port, address, uid: 0, privileged: true });
        }
    }
}

/// Returns one entry for each IPv4 address on which the socket in a line of `ss` listens.
fn parse(line: &str, interfaces: &Interfaces, first_user_port: u16) -> Option<Vec<PortConflict>> {
    let mut fields = line.split_whitespace();
    let protocol = match fields.next()? {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        _ => return None,
    };
    let (host, port) = fields.nth(3)?.rsplit_once(':')?;
    let port = port.parse().ok()?;
    // The owner follows the peer's address, and is left out for root. A user can choose the text of later fields.
    let owner =
        fields.take_while(|field| !field.starts_with("ino:")).find_map(|field| field.strip_prefix("uid:"));
    let uid = owner.map_or(Some(0), |uid| uid.parse().ok())?;
    // A system service keeps its low port even where any user may bind one.
    let privileged = uid == 0 || port < first_user_port || port < FIRST_USER_PORT && uid < FIRST_USER_ID;
    let (host, device) = host.split_once('%').map_or((host, None), |(host, device)| (host, Some(device)));
    let address = match host.trim_matches(['[', ']']) {
        "*" => Ipv4Addr::UNSPECIFIED,
        text => match text.parse().ok()? {
            IpAddr::V4(address) => address,
            IpAddr::V6(address) => address.to_ipv4_mapped()?,
        },
    };
    let addresses = match device {
        Some(device) if address.is_unspecified() => interfaces.get(device)?.addresses.clone(),
        _ => [address].into(),
    };
    let conflict = |address| PortConflict { protocol, port, address, uid, privileged };
    Some(addresses.into_iter().map(conflict).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interfaces::Interface;

    fn listener(local: &str, owner: &str, first_user_port: u16) -> Option<PortConflict> {
        let bridge = Interface {
            is_up: true,
            has_carrier: true,
            addresses: [Ipv4Addr::new(192, 0, 2, 1)].into(),
            ..Interface::default()
        };
        let line = format!("tcp LISTEN 0 5 {local} *:* {owner} ino:7 sk:1 cgroup:/a uid:1000 <->");
        parse(&line, &[("br0".to_owned(), bridge)].into(), first_user_port)?.pop()
    }

    #[test]
    fn listener_has_only_its_own_ipv4_address() {
        for (local, expected) in [
            ("127.0.0.53%lo:53", Some("127.0.0.53")),
            ("0.0.0.0:53", Some("0.0.0.0")),
            ("*:53", Some("0.0.0.0")),
            ("0.0.0.0%br0:53", Some("192.0.2.1")),
            ("[::ffff:127.0.0.1]:53", Some("127.0.0.1")),
            ("[::]:53", None),
            ("[::1]:53", None),
            ("[fe80::1]%br0:53", None),
        ] {
            let address = listener(local, "", 1024).map(|listener| listener.address.to_string());
            assert_eq!(address.as_deref(), expected, "{local}");
        }
    }

    #[test]
    fn privilege_needs_root_or_a_reserved_port() {
        for (port, owner, first_user_port, expected) in [
            (8080, "", 1024, true),
            (8080, "uid:991", 1024, false),
            (53, "uid:61234", 1024, true),
            (53, "uid:991", 0, true),
            (53, "uid:1000", 0, false),
        ] {
            let found = listener(&format!("*:{port}"), owner, first_user_port).unwrap();
            assert_eq!(found.privileged, expected, "{port} {owner} {first_user_port}");
        }
    }
}
