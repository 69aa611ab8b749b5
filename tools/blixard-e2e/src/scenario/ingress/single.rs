//! The ingress on one host: beside a VM that publishes its ports, and without its programs.

use super::refused;
use crate::ingress::{self, Guest};
use crate::scenario::Context;
use crate::{expect_text, expect_texts};

const ACME: &str =
    r#"ingress.acme = { email = "a@b.test"; acceptTerms = true; server = "https://127.0.0.1:9/dir"; };"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (binaries, host) = (context.binaries()?, &context.host()?);
    ingress::install_guest(host)?;
    host.install_blixard(&binaries)?;
    let (old, new) = (
        Guest::new("old", "publish = 80;").with("ports.tls = { port = 8000; publish = 443; };"),
        Guest::new("new", r#"domains = [ "new.localhost" ];"#),
    );
    expect_text(&ingress::deploy(host, &[&old, &new])?, "warning: no host serves the domains")?;

    host.shell(
        r"mv /usr/sbin/haproxy /usr/bin/lego /root; printf '\n[ingress]\nenable = true\n' >> /etc/blixard/blixardd.toml
          systemctl restart blixardd",
    )?;
    ingress::apply(host, ACME)?;
    host.await_success("(blixard doctor || true) | grep 'fix: install the package haproxy'")?;
    refused(host, "blixard doctor", "fix: install the package lego")?;
    let output = ingress::deploy(host, &[&old, &new])?;
    expect_texts(&output, &["install the package haproxy", "install the package lego"])?;

    host.shell("mv /root/haproxy /usr/sbin; mv /root/lego /usr/bin")?;
    ingress::apply(host, "")?;
    host.await_success("blixard status | grep 'a VM publishes port 80/tcp'")?;
    ingress::deploy(host, &[&Guest { version: "two".to_owned(), ..old }])?;
    host.await_success("curl -fsS 127.0.0.1 127.0.0.1:443 | grep -c '^page two' | grep 2")?;
    host.shell("blixard vm delete --yes old")?;
    let page = "curl -fsS new.localhost | grep '^page one'";
    host.await_success(page)?;

    host.shell("systemctl stop blixardd; systemctl kill --signal KILL blixard-ingress")?;
    host.await_success(page)?;
    host.shell(
        "sed -i 's/^enable = true/enable = false/' /etc/blixard/blixardd.toml; systemctl start blixardd",
    )?;
    host.await_success("! systemctl is-active blixard-ingress && [ ! -e /run/blixard/ingress ]")?;
    host.await_success("blixard status | grep 'no host serves the domains'").map(drop)
}
