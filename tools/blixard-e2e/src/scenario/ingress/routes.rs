//! Routes and a sign-in, with real Caddy, nginx, grpcurl, oauth2-proxy and Chromium. `routes/steps.sh` has the steps.
//!
//! The first host is behind a proxy, the second listens by itself, and the third runs the last release.

use anyhow::ensure;

use crate::browser::Browser;
use crate::host::Host;
use crate::ingress::{self, Client};
use crate::release::{FIFTH, Release};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready_count, config, init};
use crate::{Workspace, conda, process};

const ENABLED: &str = "\n[ingress]\nenable = true\n";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    Browser::install()?;
    let (binaries, workspace) = (context.binaries()?, Workspace::here()?);
    let release = Release::build(&workspace, FIFTH)?;
    let [first, second, old] = &context.hosts()?;
    let logged = format!("{ENABLED}access_log = true\n[api]\nlisten = \"0.0.0.0:7443\"\n");
    init(first, &binaries, Kind::AllRoles, &logged)?;
    for (host, roles) in [(second, "--role server --role host"), (old, "--role host")] {
        host.write(
            "/etc/blixard/join",
            first.shell(&format!("blixard cluster token create {roles}"))?,
            0o600,
        )?;
    }
    second.install_blixard_with(&binaries, &(config(second, Kind::Runs) + &logged))?;
    release.install(old, &(config(old, Kind::Host) + ENABLED))?;
    [first, old].into_iter().try_for_each(ingress::install_guest)?;
    install_programs(&workspace, first)?;
    crate::steps::install_library(first)?;
    await_ready_count(first, 3)?;
    let step = |name: &str| {
        first.run_ok(&["bash", "/root/steps.sh", name, second.address(), old.address()]).map(drop)
    };

    step("start")?;
    ingress::put_behind_caddy(&workspace, first)?;
    ["add_routes", "routes", "clients", "sign_in", "other_ways"].into_iter().try_for_each(step)?;
    signs_in(first)?;
    let client = Client::start(first, "curl -d x -b /root/jar", "http://wiki.example.localhost")?;
    step("update")?;
    let (requests, failed) = client.stop()?;
    ensure!(requests > 50 && failed.is_empty(), "of {requests} requests, these failed: {failed:?}");
    second.copy_in(&workspace.root().join(FILES).join("limited-lego.sh"), "/usr/bin/lego", 0o755)?;
    ["tenants", "failures", "rate_limit"].into_iter().try_for_each(step)?;

    old.shell("systemctl stop blixardd")?;
    old.install_blixard_with(&binaries, &(config(old, Kind::Host) + ENABLED))?;
    step("removal")
}

const FILES: &str = "tools/blixard-e2e/src/scenario/ingress/routes";

fn install_programs(workspace: &Workspace, host: &Host) -> anyhow::Result<()> {
    for (name, version) in [("grpcurl", ">=1.9"), ("oauth2-proxy", ">=7.10")] {
        host.copy_in(&conda::program(workspace, name, version)?, &format!("/usr/local/bin/{name}"), 0o755)?;
    }
    // Installing the package would start a server on this machine.
    let dir = tempfile::tempdir()?;
    process::run(&[
        "sh",
        "-ec",
        r#"cd "$0"; apt-get download nginx; dpkg -x ./*.deb ."#,
        &dir.path().display().to_string(),
    ])?;
    host.copy_in(&dir.path().join("usr/sbin/nginx"), "/usr/local/bin/nginx", 0o755)?;
    host.copy_in(&workspace.root().join("checks/api/de932dfd.binpb"), "/root/api.binpb", 0o644)?;
    for (name, to) in [
        ("steps.sh", "/root/steps.sh"),
        ("vms.nix", "/root/vms/flake.nix"),
        ("limited-lego.sh", "/usr/bin/lego"),
    ] {
        host.copy_in(&workspace.root().join(FILES).join(name), to, 0o755)?;
    }
    Ok(())
}

fn signs_in(host: &Host) -> anyhow::Result<()> {
    let browser = Browser::start(host)?;
    browser.open("http://wiki.example.localhost/start?a=b")?;
    browser.open_second_tab("http://wiki.example.localhost/other", "id.example.localhost/login")?;
    browser.click("button")?;
    browser.await_text("body", "x-auth-request-email: ada@example.localhost")?;
    browser.await_text("body", "GET /start?a=b")
}
