//! Guests with real systemd, booted from one erofs image.

use anyhow::ensure;

use super::Context;
use super::cluster::text;
use super::guest::{Guest, field};
use crate::fixture::Fixture;
use crate::{checkouts, expect_text, expect_texts, web_guest};

pub(crate) fn web_server(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    let flake = web_guest::prepare(host, &context.binaries()?)?;
    let guest = Guest { host, name: "web" };

    host.run_ok(&["blixard", "deploy", &flake])?;
    expect_texts(&fetch_page(guest)?, &["Server: nginx", "Hello from nginx in a microVM"])?;

    host.write(&format!("{flake}/index.html"), "The second generation\n", 0o644)?;
    web_guest::commit(host, &flake)?;
    host.run_ok(&["blixard", "deploy", &flake])?;
    expect_text(&fetch_page(guest)?, "The second generation")?;
    ensure!(field(&guest.shown()?, "runningGeneration") == 2, "{}", guest.shown()?);
    guest.check_printed("reboot: Restarting system", 1)
}

/// Fetches the page from the guest's address, and checks that the published port serves the same one.
fn fetch_page(guest: Guest<'_>) -> anyhow::Result<String> {
    // No retry: `deploy` must not return before the health check passes.
    let page = guest.host.run_ok(&["curl", "-fsSi", "--max-time", "60", text(&guest.shown()?, "address")])?;
    let published = guest.host.run_ok(&web_guest::FETCH_PAGE)?;
    let same = page.split_once("\r\n\r\n").is_some_and(|(_, body)| published.ends_with(body));
    ensure!(same, "the guest serves {page}, but the published port {published}");
    Ok(page)
}

pub(crate) fn generated_units(context: &mut Context) -> anyhow::Result<()> {
    let (lib, microvm) = context.stand_in_sources()?;
    let host = &context.host()?;
    checkouts::make_account(host)?;
    host.install_blixard(&context.binaries()?)?;
    let flake = checkouts::prepare_fixture(host, &lib, &microvm, Fixture::GuestUnits)?;

    let passes = Guest { host, name: "passes" };
    host.run_ok(&["blixard", "deploy", &format!("{flake}#passes")])?;
    passes.await_status("succeeded")?;
    passes.check_printed("PID 1 is systemd, in 0::/system.slice/blixard-worker.service", 1)?;
    for line in [
        "inet 10.213.0.",
        "/32 scope global guest0",
        "route: default via 10.213.0.1 dev guest0 onlink",
        "mtu: 1420",
    ] {
        passes.check_printed(line, 1)?;
    }

    host.shell(&format!("blixard deploy {flake}#arguments; blixard task wait arguments"))?;
    // systemd would expand `%n` and `$HOME` in a unit's command line.
    let printed =
        host.run_ok(&["blixard", "task", "run", "arguments", "--", "-a 'b\"", "", "%n $HOME \\é"])?;
    ensure!(printed.contains("received 3: [-a 'b\"][][%n $HOME \\é]"), "{printed}");
    let first = host.run_ok(&["blixard", "task", "logs", "arguments", "--run", "1"])?;
    ensure!(first.contains("received 0:") && !first.contains("received 3"), "{first}");

    let fails = Guest { host, name: "fails" };
    host.run_ok(&["blixard", "deploy", &format!("{flake}#fails")])?;
    let shown = fails.await_status("failed")?;
    ensure!(field(&shown, "exitStatus") == 42, "the script's exit status was not reported: {shown}");
    fails.check_printed("the task has started", 1)
}
