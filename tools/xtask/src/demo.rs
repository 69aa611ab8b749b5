//! `demo`: deploys a web server in a VM on a test host, runs a command in it, and fetches its page.

use std::process::ExitCode;

use anyhow::ensure;
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use blixard_e2e::{Workspace, web_guest};

use crate::{step, testhost};

/// Runs the demo, and leaves the test host up if `keep` is set.
pub(crate) fn demo(keep: bool) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let image = build(&workspace)?;
    let lifetime = if keep { Lifetime::Detached } else { Lifetime::Attached };
    let test_cluster =
        step::step("booting a test host", || TestCluster::start(&workspace, &image, 1, lifetime))?;
    let host = test_cluster.host(0)?;
    let shown = show(host, &Binaries::built(&workspace)?);
    if keep {
        println!("the host is still up");
        testhost::explain();
        shown?;
        println!("dashboard:     {} (the link works once)", host.open_dashboard()?);
    } else {
        shown.and(test_cluster.end())?;
    }
    println!("demo passed");
    Ok(ExitCode::SUCCESS)
}

/// Builds the programs and the image at once, because the image mostly waits for downloads and the disk.
fn build(workspace: &Workspace) -> anyhow::Result<Image> {
    std::thread::scope(|scope| {
        let image = scope.spawn(|| Image::ready(workspace, &mut step::say));
        step::build_blixard(workspace)?;
        image.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn show(host: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    let flake = step::step("installing Blixard on it", || web_guest::prepare(host, binaries))?;
    step::say(
        "deploying a guest with systemd and nginx; it is emulated, so it takes about half a minute to boot",
    );
    type_in(host, &["blixard", "deploy", &flake])?;
    type_in(host, &["blixard", "vm", "list"])?;
    type_in(host, &["blixard", "vm", "exec", "web", "--", "systemctl", "is-active", "nginx"])?;
    type_in(host, &web_guest::FETCH_PAGE)
}

/// Runs a command as a user would, on this terminal.
fn type_in(host: &Host, argv: &[&str]) -> anyhow::Result<()> {
    let shown = argv.join(" ");
    println!("{} # {shown}", host.name());
    let status = host.attach(argv)?;
    ensure!(status.success(), "`{shown}` failed on the test host ({status})");
    Ok(())
}
