//! Outbound limits, and the ways into the cluster from a host without a proxy.
//!
//! The third machine stands in for the LAN with its own address, and for the Internet with an address for documentation.

use anyhow::ensure;

use super::refused;
use crate::expect_text;
use crate::host::Host;
use crate::ingress::{self, Guest};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready_count, init, join};

const PUBLIC: &str = "203.0.113.7";
const ALLOWED: &str = "10.77.0.103";

fn limited(name: &'static str, port: &str, network: &str, host: &Host) -> Guest {
    Guest { network: network.to_owned(), ..Guest::new(name, port).on(&[host]) }
}

fn in_guest(vm: &str, command: &str) -> String {
    format!("ip netns exec blixard-default.{vm} {command}")
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, host, outside] = &context.hosts()?;
    [server, host].into_iter().try_for_each(ingress::install_guest)?;
    init(server, &binaries, Kind::AllRoles, "[ingress]\nenable = true\n")?;
    join(host, &binaries, server, Kind::Host)?;
    await_ready_count(server, 2)?;
    outside.shell(&format!(
        "ip address add {PUBLIC}/32 dev host0; ip address add {ALLOWED}/24 dev host0
         mkdir /run/www; echo outside > /run/www/index.html; systemd-run -q busybox httpd -f -h /run/www"
    ))?;
    host.shell(&format!(
        "ip route add {PUBLIC} via {}; echo '{PUBLIC} far.example.test' >> /etc/hosts",
        outside.address()
    ))?;

    let allow = format!(r#"allowTo = [ "{ALLOWED}" "10.77.0.102/31" ];"#);
    let guests = [
        limited("open", r#"domains = [ "open.example.test" ];"#, r#"egress = "all";"#, host),
        limited("internet", "", "", host),
        limited("closed", "publish = 8080;", r#"egress = "none";"#, host),
        limited("listed", "", &format!(r#"egress = "none"; {allow}"#), host),
    ];
    ingress::deploy(server, &guests.each_ref())?;
    for (vm, expected) in [("open", "yyyy"), ("internet", "ynny"), ("closed", "nnnn"), ("listed", "nnyn")] {
        let fetches = [PUBLIC, outside.address(), ALLOWED]
            .map(|address| format!("curl -fsS -m 3 {address} | grep outside"));
        let mut seen = String::new();
        for probe in
            fetches.into_iter().chain([format!("dig +short @10.213.0.1 far.example.test | grep {PUBLIC}")])
        {
            seen.push(if host.shell(&in_guest(vm, &probe)).is_ok() { 'y' } else { 'n' });
        }
        ensure!(
            seen == expected,
            "{vm} reaches the Internet, the LAN, the listed address and DNS: {seen}, not {expected}"
        );
    }
    let address = host.shell(&in_guest("closed", "dig +short @10.213.0.1 open.default.internal"))?;
    host.shell(&in_guest("closed", &format!("curl -fsS -m 3 {}:8000", address.trim())))?;
    for node in [server, host] {
        outside.await_success(&format!("curl -fsS -m 3 {}:8080", node.address()))?;
    }
    // The proxy on the other host sees the guest's own address.
    let url = format!("curl -fsS -m 3 -H 'Host: open.example.test' {}", server.address());
    host.await_success(&in_guest("open", &format!("{url} | grep 'x-forwarded-for: {}'", address.trim())))?;

    local_replica_sees_the_client([server, host], outside)?;
    policy_requires_a_limit(server, host)
}

fn local_replica_sees_the_client(nodes @ [server, _]: [&Host; 2], outside: &Host) -> anyhow::Result<()> {
    let spread =
        r#"replicas = 2; update.minHealthyMs = 0; labels.app = "pair"; placement.antiAffinity.app = "pair";"#;
    ingress::deploy(server, &[&Guest::new("pair", "publish = 8081; preferLocal = true;").with(spread)])?;
    for node in nodes {
        let peers = format!(
            "for i in 1 2 3 4; do curl -fsS -m 3 {}:8081; done | grep -c '^peer {}$'",
            node.address(),
            outside.address()
        );
        outside.await_success(&format!("[ $({peers}) = 4 ]"))?;
    }
    server.shell("blixard vm stop pair-0")?;
    nodes.iter().try_for_each(|node| {
        outside.await_success(&format!("curl -fsS -m 3 {}:8081", node.address())).map(drop)
    })
}

fn policy_requires_a_limit(server: &Host, host: &Host) -> anyhow::Result<()> {
    let policy = r#"tenants.default.allow = { egress = "internet"; networks = [ "10.77.0.96/28" ]; };"#;
    expect_text(
        &ingress::apply(server, policy)?,
        "VM default/open keeps outbound connections to private networks",
    )?;
    let deploy = |network| ingress::deploy_command(server, &[&limited("new", "", network, host)]);
    refused(server, &deploy(r#"egress = "all";"#)?, "allow.egress")?;
    refused(server, &deploy(r#"egress = "none"; allowTo = [ "10.0.0.0/8" ];"#)?, "allow.networks")?;
    server.shell(&deploy(&format!(r#"egress = "none"; allowTo = [ "{ALLOWED}" "{PUBLIC}" ];"#))?).map(drop)
}
