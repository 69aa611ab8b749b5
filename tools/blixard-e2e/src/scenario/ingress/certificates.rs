//! Orders, renewals and their failures.

use anyhow::{Context as _, ensure};

use super::{DOMAINS, FLOATING, refused, web};
use crate::expect_text;
use crate::host::Host;
use crate::ingress::{self, Guest, Site, curl};

/// lego's provider `exec` runs this to publish the record of a DNS challenge.
const DNS_HOOK: &str = r#"#!/bin/sh
[ "$1" != present ] || curl -fsS -d "{\"host\": \"$2\", \"value\": \"$3\"}" "$DNS_API/set-txt"
"#;

/// `more` has other attributes of `ingress`.
pub(super) fn policy(site: Site<'_>, acme: &str, more: &str) -> String {
    format!(
        r#"tenants.shop.allow.domains = [ "*.shop.example.test" "*.home.example.test" ];
        ingress = {{
          acme = {{ {acme} }};
          certificates."own.example.test".secret = "admin/pem";
          certificates."*.home.example.test" = {{
            dnsProvider = "exec"; environmentSecret = "admin/dns"; dnsResolver = "{}:8053"; skipPropagationCheck = true;
          }};
          {more}
        }};"#,
        site.outside.address()
    )
}

fn orders(site: Site<'_>) -> anyhow::Result<usize> {
    Ok(site.outside.journal("pebble")?.matches("Added order").count())
}

/// A command that prints the serial number of a domain's certificate.
fn serial(address: &str, name: &str) -> String {
    format!(
        "openssl s_client -connect {address}:443 -servername {name} </dev/null 2>/dev/null | openssl x509 -noout -serial"
    )
}

pub(super) fn each_name_is_ordered_once(site: Site<'_>, acme: &str) -> anyhow::Result<()> {
    let [first, ..] = site.nodes;
    site.nodes.iter().try_for_each(|node| node.write("/usr/local/lib/dns-hook", DNS_HOOK, 0o755))?;
    let variables = format!(
        "EXEC_PATH=/usr/local/lib/dns-hook\r\nDNS_API=\"http://{}:8055\"\r\n",
        site.outside.address()
    );
    first.set_secret("admin/dns", &variables)?;
    first.set_secret("admin/pem", &site.self_signed("own.example.test", "rsa:2048")?)?;
    expect_text(&ingress::apply(first, &policy(site, acme, ""))?, "+ ingress ACME account")?;
    let output = ingress::deploy(first, &[&web(DOMAINS)])?;
    expect_text(&output, "URL: https://xn--bcher-kva.example.test")?;
    ensure!(!output.contains("warning"), "{output}");
    expect_text(&first.shell("blixard vm show web-0")?, "https://wiki.example.test")?;
    for node in site.nodes {
        for name in ["wiki", "xn--bcher-kva", "nas.home", "any.home", "own"] {
            site.outside.await_success(&format!(
                "{} -f https://{name}.example.test | grep '^page one'",
                curl(node.address())
            ))?;
        }
    }
    ensure!(orders(site)? == 3, "expected two names and one wildcard:\n{}", site.outside.journal("pebble")?);
    refused(site.outside, &format!("{} -k https://other.example.test", curl(FLOATING)), "TLS")?;
    let challenge = |name: &str, token: &str| {
        site.outside
            .shell(&format!("{} '{name}.example.test/.well-known/acme-challenge/{token}'", curl(FLOATING)))
    };
    expect_text(&challenge("wiki", "abc")?, "abc.")?;
    ensure!(!challenge("other", "abc")?.contains("abc") && !challenge("wiki", "<abc>")?.contains("abc"));
    let exposed = "setpriv --reuid 65534 sh -c 'cat /run/blixard/ingress/files/* /run/blixard-ingress-files/*' 2>&1 || true";
    ensure!(!first.shell(exposed)?.contains("PRIVATE KEY"), "any user can read the keys");
    Ok(())
}

pub(super) fn websocket_survives_a_renewal(site: Site<'_>) -> anyhow::Result<()> {
    let ([first, ..], outside) = (site.nodes, site.outside);
    let head = "GET / HTTP/1.1\\r\\nHost: wiki.example.test\\r\\nConnection: upgrade\\r\\nUpgrade: websocket\\r\\n\
                Sec-WebSocket-Version: 13\\r\\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\\r\\n\\r\\n";
    let client =
        format!("openssl s_client -quiet -connect {}:443 -servername wiki.example.test", first.address());
    outside.shell(&format!(
        "printf '{head}' > /run/sent; systemd-run -q -p RuntimeMaxSec=300 sh -c 'tail -f /run/sent | {client} > /run/received'"
    ))?;
    outside.await_success("grep '^HTTP/1.1 101' /run/received")?;
    let serial = serial(first.address(), "wiki.example.test");
    let before = outside.shell(&serial)?;
    expect_text(&first.shell("blixard ingress renew WIKI.example.test")?, "renewed")?;
    outside.await_success(&format!("[ $({serial}) != {} ]", before.trim()))?;
    outside.shell("echo still open >> /run/sent")?;
    outside.await_success("grep 'still open' /run/received").map(drop)
}

pub(super) fn bad_certificate_affects_only_its_domain(site: Site<'_>) -> anyhow::Result<()> {
    let ([first, ..], outside) = (site.nodes, site.outside);
    for (value, cause) in [
        ("junk".to_owned(), "no valid certificate"),
        (site.self_signed("other.test", "rsa:2048")?, "not valid for"),
    ] {
        let error = first.set_secret("admin/pem", &value).err().context("a bad certificate was accepted")?;
        expect_text(&format!("{error:#}"), cause)?;
    }
    refused(first, "blixard secret delete admin/pem", "needs the secret")?;
    // OpenSSL refuses a chain with such a weak key, which the server does not check.
    let weak = site.self_signed("ca.test", "rsa:512")?;
    let weak = weak.split("-----BEGIN PRIVATE").next().unwrap_or_default();
    first.set_secret("admin/pem", &(site.self_signed("own.example.test", "rsa:2048")? + weak))?;
    first.await_success("blixard status | grep 'HAProxy refuses the certificate for own.example.test'")?;
    outside.shell(&format!("{} -f https://wiki.example.test", curl(first.address())))?;
    first.set_secret("admin/pem", &site.self_signed("own.example.test", "rsa:2048")?)?;
    outside.await_success(&format!("{} -f https://own.example.test", curl(first.address()))).map(drop)
}

/// pebble returns with certificates that last 75 seconds.
pub(super) fn outage_is_a_warning(site: Site<'_>) -> anyhow::Result<()> {
    let ([first, ..], outside) = (site.nodes, site.outside);
    outside.shell("systemctl stop pebble")?;
    let output = ingress::deploy(first, &[&Guest::new("late", r#"domains = [ "late.example.test" ];"#)])?;
    expect_text(&output, "warning: late.example.test: cannot reach the certificate authority")?;
    expect_text(&first.shell("blixard ingress list")?, "late.example.test: cannot reach")?;
    refused(first, "blixard ingress renew private.example.test", "cannot reach the certificate authority")?;
    outside.shell(&format!("{} -f https://wiki.example.test", curl(FLOATING)))?;
    // A domain that lacks its certificate is not served in plain HTTP.
    refused(outside, &format!("{} -f late.example.test", curl(FLOATING)), "503")?;
    site.start_pebble(75)?;
    outside.await_success(&format!("{} -f https://late.example.test", curl(FLOATING))).map(drop)
}

pub(super) fn order_survives_its_leader(site: Site<'_>, leader: &Host) -> anyhow::Result<()> {
    let outside = site.outside;
    let other = site.nodes.into_iter().find(|node| node.name() != leader.name()).context("no other node")?;
    let late = outside.shell(&serial(FLOATING, "late.example.test"))?;
    // The leader must hold the floating address when it dies.
    let others = || site.nodes.into_iter().filter(|node| node.name() != leader.name());
    others().try_for_each(|node| node.shell("systemctl stop keepalived").map(drop))?;
    leader.await_success(&format!("ip address | grep {FLOATING}"))?;
    others().try_for_each(|node| node.shell("systemctl start keepalived").map(drop))?;
    outside.shell("systemctl kill --signal STOP pebble")?;
    let guest = Guest::new("last", r#"domains = [ "last.example.test" ];"#);
    other.shell(&format!("{} --no-wait", ingress::deploy_command(other, &[&guest])?))?;
    leader.await_success("pgrep -f 'lego .* [l]ast.example.test'")?;
    leader.kill()?;
    outside.shell("systemctl kill --signal CONT pebble")?;
    outside.await_success(&format!("{} -f https://last.example.test", curl(FLOATING)))?;
    outside.await_success(&format!("[ $({}) != {} ]", serial(FLOATING, "late.example.test"), late.trim()))?;
    other.await_success("blixard ingress list | grep 'wiki.* 2/2'").map(drop)
}
