//! What a guest learns about its client, and who may use a domain.

use anyhow::{Context as _, ensure};

use super::{FLOATING, certificates, refused};
use crate::expect_text;
use crate::ingress::{self, Guest, Site, curl};

const FORGED: &str = "-H 'X-Forwarded-For: 192.0.2.66' -H 'X_Forwarded_For: 192.0.2.66' -H 'Forwarded: for=192.0.2.66' \
                      -H 'X-Real-IP: 192.0.2.66' -H 'X-Forwarded-Host: 192.0.2.66' -H 'X-Forwarded-Proto: https'";

pub(super) fn client_is_known(site: Site<'_>, acme: &str) -> anyhow::Result<()> {
    let ([first, ..], outside) = (site.nodes, site.outside);
    for (host, address) in [(first, "fd77::1"), (outside, "fd77::4")] {
        host.shell(&format!("ip address add {address}/64 dev host0 nodad"))?;
    }
    for (target, client) in [(first.address(), outside.address()), ("[fd77::1]", "fd77::4")] {
        for (option, version) in [("--http1.1", "1.1"), ("--http2", "2")] {
            let page = outside.shell(&format!(
                "{} {option} {FORGED} -w 'version %{{http_version}}' https://Wiki.example.test",
                curl(target)
            ))?;
            expect_text(&page, &format!("x-forwarded-for: {client}\nx-forwarded-proto: https\n"))?;
            ensure!(page.ends_with(&format!("version {version}")) && !page.contains("192.0.2.66"), "{page}");
        }
    }
    let plain = format!("{} -i {FORGED} 'wiki.example.test/a?b'", curl(first.address()));
    expect_text(&outside.shell(&plain)?, "location: https://wiki.example.test/a?b")?;
    // A load balancer that has ended TLS is not redirected.
    ingress::apply(
        first,
        &certificates::policy(site, acme, &format!("trustedProxies = [ {:?} ];", outside.address())),
    )?;
    expect_text(
        &outside.await_success(&format!("{plain} | grep x-forwarded"))?,
        "x-forwarded-for: 192.0.2.66\nx-forwarded-proto: https\n",
    )?;
    ensure!(
        !outside
            .shell(&format!("{} {FORGED} https://wiki.example.test", curl("[fd77::1]")))?
            .contains("192.0.2.66")
    );
    ingress::apply(first, &certificates::policy(site, acme, ""))?;
    outside.await_success(&format!("{plain} | grep location")).map(drop)
}

pub(super) fn private_name_is_private(site: Site<'_>) -> anyhow::Result<()> {
    let ([first, second, _], outside) = (site.nodes, site.outside);
    let port = r#"domains = [ "private.example.test" ]; allowClients = [ "10.77.0.0/24" ];"#;
    ingress::deploy(first, &[&Guest::new("private", port).on(&[first])])?;
    outside.await_success(&format!("{} -f https://private.example.test", curl(first.address())))?;
    refused(outside, &format!("{} -f {FORGED} https://private.example.test", curl("[fd77::1]")), "403")?;
    // A guest can call a URL at any address of the ingress, and never passes as its host.
    for address in [first.address(), second.address(), FLOATING] {
        let call = |name| {
            format!(
                "ip netns exec blixard-default.private curl -fsSk -m 5 --connect-to ::{address}: https://{name}.example.test"
            )
        };
        first.await_success(&format!("{} | grep 'x-forwarded-for: 10.213.'", call("wiki")))?;
        refused(first, &call("private"), "403")?;
    }
    first.shell("blixard vm stop private")?;
    outside
        .await_success(&format!("{} -i https://private.example.test | grep 503", curl(first.address())))
        .map(drop)
}

pub(super) fn foreign_domain_is_refused(site: Site<'_>) -> anyhow::Result<()> {
    let first = site.nodes.first().context("no node")?;
    for (tenant, port, cause) in [
        ("shop", r#"domains = [ "wiki.example.test" ];"#, "allow.domains"),
        ("shop", r#"domains = [ "a.home.example.test" ];"#, "belongs to another tenant"),
        ("other", r#"domains = [ "*.example.test" ];"#, "belongs to another tenant"),
        ("default", r#"domains = [ "WIKI.example.test." ];"#, "belongs to VM default/web"),
        ("default", r#"domains = [ "a.test\n  bind :81" ];"#, "not a valid domain"),
        ("default", "publish = 443;", "the ingress uses it"),
    ] {
        let guest = Guest::new("thief", port).with(&format!("tenant = {tenant:?};"));
        refused(first, &ingress::deploy_command(first, &[&guest])?, cause)?;
    }
    first.shell("! blixard vm list | grep thief").map(drop)
}
