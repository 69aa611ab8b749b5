use super::*;
use crate::model::{PROXY_PORTS, PortConflict, ProxyReport};
use crate::network::map::{OutboundLimit, Published};
use crate::network::plan::{example, example_site, example_with_replicas};
use crate::network::{ipv6, table};

const NAMES: UplinkNames<'_> = UplinkNames { inward: "eno1", outward: "vpn0" };
const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

fn host(map: &NetworkMap) -> Surroundings {
    let router = Some(Ipv4Addr::new(192, 0, 2, 254));
    let vms = map.vms.values().map(|vm| link_name(vm.address));
    Surroundings {
        uplink: Some(Uplink { interface: "eno1".to_owned(), address: HOST, router }),
        links: vms.chain([TUNNEL_LINK.to_owned()]).collect(),
        restricted_ports: BTreeSet::new(),
    }
}

fn plan(map: &NetworkMap, node: u64, host: &Surroundings) -> ProbePlan {
    let ports = PortTable::new(map, NodeId(node), AddressRange::DEFAULT, &BTreeSet::new());
    ProbePlan::of_cluster_network(map, NodeId(node), &ports, host)
}

fn ports_of(plan: &ProbePlan, traffic: &Traffic) -> Vec<u16> {
    plan.probes.iter().filter(|probe| probe.traffic == *traffic).map(|probe| probe.port).collect()
}

fn with_ingress(mut map: NetworkMap) -> NetworkMap {
    let proxy = ProxyReport { ports: PROXY_PORTS.into(), problem: None };
    map.nodes.get_mut(&NodeId(1)).unwrap().report.proxy = Some(proxy);
    map.sites.insert("shop.test".parse().unwrap(), example_site());
    map
}

fn describe(plan: &ProbePlan) -> String {
    let packets = plan.probes.iter().flat_map(|probe| plan.packets(probe, 61_000));
    let line = |Packet { origin, protocol, source, destination, ttl, replies_to }| {
        let request =
            replies_to.map(|flow: Flow| format!(", reply to {} > {}", flow.source, flow.destination));
        format!("{origin:?}: {protocol} {source} > {destination}, TTL {ttl}{}", request.unwrap_or_default())
    };
    packets.map(line).collect::<Vec<_>>().join("\n")
}

#[test]
fn probes_use_the_real_addresses_and_ports() {
    let mut map = example_with_replicas();
    map.vms.values_mut().find(|vm| vm.group.is_some()).unwrap().node = Some(NodeId(2));
    let mut plan = plan(&map, 1, &host(&map));
    plan.add_bridge("br0", Ipv4Addr::new(198, 51, 100, 0));
    insta::assert_snapshot!(describe(&plan), @r#"
    Uplink: tcp 192.0.0.8:61000 > 192.0.2.1:8080, TTL 2
    Uplink: tcp 192.0.2.254:61000 > 192.0.2.1:8080, TTL 2
    Uplink: tcp 192.0.0.8:61000 > 192.0.2.1:8080, TTL 3
    Uplink: tcp 192.0.2.254:61000 > 192.0.2.1:8080, TTL 3
    Guest: udp 10.213.0.0:61000 > 192.0.0.8:9, TTL 2, reply to 192.0.0.8:9 > 192.0.2.1:61000
    Guest: udp 10.213.0.0:61000 > 192.175.48.6:10, TTL 2, reply to 192.175.48.6:10 > 192.0.2.1:61000
    Tunnel: udp 10.213.0.102:61000 > 10.213.0.101:9, TTL 2, reply to 192.0.0.8:9 > 192.0.2.1:61000
    Tunnel: udp 10.213.0.102:61000 > 10.213.0.101:10, TTL 2, reply to 192.175.48.6:10 > 192.0.2.1:61000
    Guest: tcp 10.213.0.0:61000 > 192.0.0.8:443, TTL 2
    Guest: tcp 10.213.0.0:61000 > 192.175.48.6:443, TTL 2
    Guest: udp 10.213.0.0:61000 > 192.0.0.8:123, TTL 2
    Guest: udp 10.213.0.0:61000 > 192.175.48.6:123, TTL 2
    Uplink: udp 192.0.0.8:61000 > 192.0.2.1:9, TTL 2, reply to 10.213.0.0:9 > 192.0.0.8:61000
    Uplink: udp 192.0.2.254:61000 > 192.0.2.1:9, TTL 2, reply to 10.213.0.0:9 > 192.0.2.254:61000
    Guest: tcp 10.213.0.0:61000 > 10.213.255.255:9, TTL 2
    Guest: tcp 10.213.0.0:61000 > 10.213.0.102:9, TTL 2
    Guest: udp 10.213.0.0:61000 > 10.213.0.102:9, TTL 2
    Tunnel: tcp 10.213.0.102:61000 > 10.213.255.255:9, TTL 2
    Tunnel: udp 10.213.0.102:61000 > 10.213.255.255:9, TTL 2
    Guest: tcp 10.213.0.0:61000 > 10.213.0.1:53, TTL 2
    Bridge("br0"): tcp 198.51.100.0:61000 > 192.0.0.8:9, TTL 2
    Bridge("br0"): udp 198.51.100.0:61000 > 192.0.0.8:9, TTL 2
    "#);
}

#[test]
fn host_without_vms_and_ports_sends_nothing() {
    let mut map = example();
    map.vms.retain(|_, vm| vm.node == Some(NodeId(2)));
    assert_eq!(plan(&map, 1, &host(&map)).probes, BTreeSet::new());
}

#[test]
fn port_is_tested_only_while_it_leads_to_a_vm() {
    let mut map = example();
    let local = Traffic::Published(Place::Local);
    let remote = Traffic::Published(Place::Remote);
    assert_eq!(ports_of(&plan(&map, 1, &host(&map)), &local), [8080]);
    assert_eq!(ports_of(&plan(&map, 2, &host(&map)), &remote), [8080]);

    let without_links = Surroundings { links: BTreeSet::new(), ..host(&map) };
    assert_eq!(ports_of(&plan(&map, 1, &without_links), &local), [0_u16; 0]);
    assert_eq!(ports_of(&plan(&map, 2, &without_links), &remote), [0_u16; 0]);

    let listener =
        PortConflict { protocol: Protocol::Tcp, port: 8080, address: HOST, uid: 0, privileged: true };
    let ports = PortTable::new(&map, NodeId(1), AddressRange::DEFAULT, &[listener].into());
    let with_listener = ProbePlan::of_cluster_network(&map, NodeId(1), &ports, &host(&map));
    assert_eq!(ports_of(&with_listener, &local), [0_u16; 0]);

    map.vms.values_mut().for_each(|vm| vm.healthy = false);
    assert_eq!(ports_of(&plan(&map, 1, &host(&map)), &local), [0_u16; 0]);
}

#[test]
fn restricted_ports_and_their_replies_are_not_tested() {
    let map = with_ingress(example());
    let restricted = Surroundings { restricted_ports: [123, 443, 8080].into(), ..host(&map) };
    let plan = plan(&map, 1, &restricted);
    assert_eq!(ports_of(&plan, &Traffic::Ingress(Origin::Uplink)), [80]);
    for traffic in [
        Traffic::Published(Place::Local),
        Traffic::PublishedReply(Place::Local),
        Traffic::Outbound,
        Traffic::OutboundReply,
    ] {
        assert!(ports_of(&plan, &traffic).is_empty(), "{traffic:?}");
    }
}

#[test]
fn guests_that_may_not_leave_need_no_way_out() {
    let mut map = example();
    let limit = OutboundLimit { egress: Egress::None, allow_to: BTreeSet::new(), ipv6: false };
    map.vms.values_mut().for_each(|vm| vm.limits = [limit.clone()].into());
    assert_eq!(ports_of(&plan(&map, 1, &host(&map)), &Traffic::Outbound), [0_u16; 0]);
}

#[test]
fn only_the_lowest_ports_are_tested_and_few_are_named() {
    let mut map = example();
    let port = |publish| Published { protocol: Protocol::Udp, publish, port: 80, prefer_local: false };
    map.vms.get_mut(&"shop/web".parse().unwrap()).unwrap().published.extend((1000..1500).map(port));
    let plan = plan(&map, 1, &host(&map));
    assert_eq!(ports_of(&plan, &Traffic::Published(Place::Local)), (1000..1100).collect::<Vec<_>>());
    assert!(explain(&plan.probes, NAMES)[0].contains("1003/udp, 1004/udp and 95 more)"));
}

#[test]
fn each_fix_is_one_problem() {
    let map = with_ingress(example());
    let mut plan = plan(&map, 1, &host(&map));
    plan.add_bridge("br0", DUMMY_ADDRESS);
    insta::assert_snapshot!(explain(&plan.probes, NAMES).join("\n"), @"
    the firewall does not forward requests from eno1 to published ports (8080/tcp), replies from published ports to vpn0, connections from VMs to vpn0 (123/udp, 443/tcp), replies from eno1 to VMs, TCP between VMs, packets from VMs to blixard-wg, and packets from blixard-wg to VMs: accept the packets from and to the interfaces bx* and blixard-wg, and remove any NAT or routing rule that diverts them; if you limit a port on purpose, list it in the setting `network.restricted_ports`
    the firewall drops requests to the ingress (80/tcp, 443/tcp) from blixard-wg, bx*, eno1: open those ports; if you limit a port on purpose, list it in the setting `network.restricted_ports`
    the firewall drops the VMs' DNS queries over TCP: accept TCP and UDP port 7453 from the interfaces bx*
    the firewall drops packets between the ports of the bridge br0: accept those that enter and leave through br0; beside Docker, run `iptables -I DOCKER-USER -i br0 -o br0 -j ACCEPT` after each of its starts
    ");
    assert_eq!(explain(&BTreeSet::new(), NAMES), [""; 0]);
}

#[test]
fn third_miss_in_a_row_counts_and_one_arrival_ends_it() {
    let probe = Probe { traffic: Traffic::Outbound, protocol: Protocol::Tcp, port: 443 };
    let mut tally = Tally::default();
    for has_passed in [false, false, true, false, false] {
        tally.record(probe.clone(), has_passed);
        assert!(tally.blocked().is_empty());
        assert_eq!(tally.doubtful().is_empty(), has_passed);
    }
    tally.record(probe.clone(), false);
    assert!(tally.blocked().contains(&probe) && tally.doubtful().is_empty());
    tally.retain(&BTreeSet::new());
    assert!(tally.blocked().is_empty());
}

fn routed_plan(names: impl IntoIterator<Item = String>, restricted_ports: &BTreeSet<u16>) -> ProbePlan {
    let mut uplink = host(&example()).uplink.unwrap();
    uplink.router = None;
    let mut plan = ProbePlan::without_cluster_network(Some(uplink));
    let senders = (2..9).map(|last| Ipv4Addr::new(198, 51, 100, last)).collect();
    for name in names {
        plan.add_routed(&name, &senders, restricted_ports);
    }
    plan
}

#[test]
fn three_guests_stand_for_a_routed_interface() {
    insta::assert_snapshot!(describe(&routed_plan(["br0".to_owned()], &[123].into())), @r#"
    Routed("br0"): tcp 198.51.100.2:61000 > 192.0.0.8:443, TTL 2
    Routed("br0"): tcp 198.51.100.2:61000 > 192.175.48.6:443, TTL 2
    Routed("br0"): tcp 198.51.100.3:61000 > 192.0.0.8:443, TTL 2
    Routed("br0"): tcp 198.51.100.3:61000 > 192.175.48.6:443, TTL 2
    Routed("br0"): tcp 198.51.100.4:61000 > 192.0.0.8:443, TTL 2
    Routed("br0"): tcp 198.51.100.4:61000 > 192.175.48.6:443, TTL 2
    Uplink: udp 192.0.0.8:61000 > 198.51.100.2:9, TTL 2, reply to 198.51.100.2:9 > 192.0.0.8:61000
    Uplink: udp 192.0.0.8:61000 > 198.51.100.3:10, TTL 2, reply to 198.51.100.3:10 > 192.0.0.8:61000
    Uplink: udp 192.0.0.8:61000 > 198.51.100.4:11, TTL 2, reply to 198.51.100.4:11 > 192.0.0.8:61000
    Uplink: udp 192.0.0.8:61000 > 192.0.2.1:12, TTL 2, reply to 198.51.100.2:12 > 192.0.0.8:61000
    Uplink: udp 192.0.0.8:61000 > 192.0.2.1:13, TTL 2, reply to 198.51.100.3:13 > 192.0.0.8:61000
    Uplink: udp 192.0.0.8:61000 > 192.0.2.1:14, TTL 2, reply to 198.51.100.4:14 > 192.0.0.8:61000
    "#);
    assert!(table(None).contains("udp dport 9-14 goto note_leaving"));
    assert!(routed_plan(["br0".to_owned()], &[123, 443].into()).probes.is_empty());
}

#[test]
fn routed_interfaces_are_one_problem() {
    let mut blocked = routed_plan((0..10).map(|number| format!("vm{number}")), &BTreeSet::new()).probes;
    insta::assert_snapshot!(explain(&blocked, NAMES).join("\n"), @"the firewall does not forward outbound connections of the VMs on vm0, vm1, vm2, vm3, vm4, vm5, vm6, vm7 and 2 more (123/udp, 443/tcp): accept the packets from those interfaces, and the replies; beside Docker, run `for link in vm0 vm1 vm2 vm3 vm4 vm5 vm6 vm7; do iptables -I DOCKER-USER -i $link -j ACCEPT; iptables -I DOCKER-USER -o $link -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT; done` after each of its starts; to isolate the VMs on purpose, accept only their packets from and to 192.0.0.8; if you limit a port on purpose, list it in the setting `network.restricted_ports`");
    blocked.retain(|probe| probe.traffic == Traffic::RoutedReply("vm9".to_owned()));
    assert!(explain(&blocked, NAMES)[0].contains("forward replies to the VMs on vm9: accept"));
}

/// The example, in which `shop/web` on node 1 has IPv6 and this outbound limit.
fn with_ipv6(egress: Egress, allow_to: &[&str]) -> NetworkMap {
    let mut map = example();
    let allow_to = allow_to.iter().map(|subnet| subnet.parse().unwrap()).collect();
    let web = map.vms.get_mut(&"shop/web".parse().unwrap()).unwrap();
    web.limits.insert(OutboundLimit { egress, allow_to, ipv6: true });
    map
}

#[test]
fn only_a_host_of_a_vm_with_ipv6_has_an_ipv6_table() {
    let map = with_ipv6(Egress::All, &[]);
    assert_eq!(ipv6::table(&map, NodeId(2), &BTreeMap::new()), None);
    let script = ipv6::table(&map, NodeId(1), &BTreeMap::new()).unwrap();
    assert!(script.contains("ip6 saddr fd62:6c78:6172::ad5:2 accept\nreject\n"), "{script}");
}

#[test]
fn internet_egress_over_ipv6_excludes_the_hosts_and_their_sites() {
    let underlay =
        [(NodeId(1), "192.0.2.1".parse().unwrap()), (NodeId(2), "2001:db8:0:1ff::2".parse().unwrap())];
    let script = ipv6::table(&with_ipv6(Egress::Internet, &[]), NodeId(1), &underlay.into()).unwrap();
    for rule in [
        "ip6 daddr { ::1, 2001:db8:0:1ff::2 } reject\n",
        "ip6 daddr { 2001:db8:0:100::/56, ::/56 } reject\n",
        "ip6 saddr fd62:6c78:6172::ad5:2 jump private\n",
    ] {
        assert!(script.contains(rule), "{rule}{script}");
    }
}

#[test]
fn each_family_exempts_only_its_widest_allowed_subnets() {
    let map = with_ipv6(Egress::None, &["10.1.0.0/16", "10.1.2.0/24", "2001:db8::/32"]);
    let ports = PortTable::new(&map, NodeId(1), AddressRange::DEFAULT, &BTreeSet::new());
    let script = table::table(&map, NodeId(1), &BTreeMap::new(), &ports);
    assert!(script.contains("ip saddr 10.213.0.2 ip daddr != { 10.1.0.0/16 } reject\n"), "{script}");
    let script = ipv6::table(&map, NodeId(1), &BTreeMap::new()).unwrap();
    assert!(script.contains("::ad5:2 ip6 daddr != { 2001:db8::/32 } reject\n"), "{script}");
}
