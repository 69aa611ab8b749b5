//! The ingress with real HAProxy, lego, pebble and keepalived on three hosts.

mod certificates;
pub(super) mod egress;
pub(super) mod guarded_rollback;
mod requests;
pub(super) mod routes;
pub(super) mod single;

use anyhow::ensure;

use super::Context;
use super::cluster::leader;
use crate::browser::Browser;
use crate::expect_text;
use crate::host::Host;
use crate::ingress::{self, Client, Guest, Site, curl};

const FLOATING: &str = "10.77.0.50";
const DOMAINS: &str = r#""wiki.example.test" "BÜCHER.example.test" "*.home.example.test" "nas.home.example.test" "own.example.test""#;

/// Checks that a command fails with this text.
fn refused(host: &Host, command: &str, wanted: &str) -> anyhow::Result<()> {
    expect_text(&host.shell(&format!("if {command}; then exit 1; fi 2>&1"))?, wanted)
}

fn web(domains: &str) -> Guest {
    Guest::new("web", &format!("domains = [ {domains} ];")).with("replicas = 2; update.minHealthyMs = 500;")
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    Browser::install()?;
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(4)?.hosts();
    let site = Site::install(hosts, &binaries)?;
    let [first, ..] = site.nodes;
    let acme = site.start_authority(FLOATING)?;
    site.nodes.into_iter().try_for_each(start_keepalived)?;

    // Without ACME, plain HTTP works at once.
    expect_text(
        &ingress::deploy(first, &[&web(r#""wiki.example.test""#)])?,
        "URL: http://wiki.example.test",
    )?;
    site.outside.await_success(&format!("{} -f wiki.example.test", curl(FLOATING)))?;
    browser_opens_the_page(site)?;

    let units = "systemctl show -p InvocationID 'blixard-vm-*-run.service'";
    let running = || site.nodes.iter().map(|node| node.shell(units)).collect::<anyhow::Result<Vec<_>>>();
    let before = running()?;
    certificates::each_name_is_ordered_once(site, &acme)?;
    ensure!(running()? == before, "new domains have restarted a VM");
    requests::client_is_known(site, &acme)?;
    requests::private_name_is_private(site)?;
    requests::foreign_domain_is_refused(site)?;
    nothing_fails_in_maintenance(site)?;
    certificates::bad_certificate_affects_only_its_domain(site)?;
    certificates::outage_is_a_warning(site)?;

    let leads = leader(hosts, first)?;
    certificates::order_survives_its_leader(site, leads)?;
    // The proxies need neither their daemons nor a quorum.
    let alive: Vec<_> = site.nodes.into_iter().filter(|node| node.is_up()).collect();
    alive.iter().try_for_each(|node| node.shell("systemctl stop blixardd").map(drop))?;
    site.outside.shell(&format!("{} -f https://wiki.example.test", curl(FLOATING))).map(drop)
}

/// The settings are those of the NixOS module, as the manual gives them for other systems.
fn start_keepalived(host: &Host) -> anyhow::Result<()> {
    let page = include_str!("../../../../docs/manual/ingress.md");
    let config = page
        .split("```text keepalived\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .unwrap_or_default();
    host.write(
        "/etc/keepalived/keepalived.conf",
        config.replace("eno1", "host0").replace("192.168.1.50", FLOATING),
        0o644,
    )?;
    host.shell("systemctl start keepalived").map(drop)
}

fn browser_opens_the_page(site: Site<'_>) -> anyhow::Result<()> {
    // Chromium resolves this name to loopback by itself.
    let [first, ..] = site.nodes;
    ingress::deploy(first, &[&Guest::new("page", r#"domains = [ "page.localhost" ];"#)])?;
    first.await_success("curl -fsS page.localhost")?;
    let browser = Browser::start(first)?;
    browser.open("http://page.localhost/")?;
    browser.await_text("body", "x-forwarded-proto: http")?;
    first.shell("blixard vm delete --yes page")?;
    first.await_success("curl -sS page.localhost | grep 'no VM has this domain'").map(drop)
}

fn nothing_fails_in_maintenance(site: Site<'_>) -> anyhow::Result<()> {
    let [first, ..] = site.nodes;
    let reloads = "echo 'show proc' | socat - /run/blixard-ingress/master.sock | awk '$2 == \"master\" { print $1, $3 }'";
    let before = first.shell(reloads)?;
    let client =
        Client::start(site.outside, &format!("{} -d x", curl(first.address())), "https://wiki.example.test")?;
    ingress::deploy(first, &[&Guest { version: "two".to_owned(), ..web(DOMAINS) }])?;
    let node = first.shell("blixard vm show web-0 | awk '$1 ~ /^Node/ { print $2 }'")?;
    first.shell(&format!("blixard node drain {0}; blixard node uncordon {0}", node.trim()))?;
    first.shell("systemctl restart blixardd")?;
    first.await_success("blixard ingress list | grep 'wiki.* 2/2'")?;
    ensure!(first.shell(reloads)? == before, "a change of health or a restart has reloaded the proxy");
    certificates::websocket_survives_a_renewal(site)?;
    let (requests, failed) = client.stop()?;
    ensure!(requests > 100 && failed.is_empty(), "of {requests} requests, these failed: {failed:?}");
    let metrics = first.shell("curl -fsS localhost:9440/metrics")?;
    let counted = |line: &str| {
        line.starts_with("blixard_ingress_requests_total") && line.contains("2xx") && !line.ends_with(" 0.0")
    };
    ensure!(metrics.lines().any(counted), "no request is counted:\n{metrics}");
    expect_text(&metrics, "blixard_ingress_certificate_expiry_timestamp_seconds{")
}
