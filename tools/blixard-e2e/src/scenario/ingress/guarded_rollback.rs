//! A guarded site through every way of undoing a deployment, on three hosts with real HAProxy. An anonymous client asks
//! all of them throughout. `guarded_rollback/steps.sh` has the steps.

use anyhow::Context as _;

use crate::host::Host;
use crate::ingress::Site;
use crate::scenario::Context;
use crate::scenario::cluster::leader;
use crate::{runners, steps};

const STEPS: &str = "tools/blixard-e2e/src/scenario/ingress/guarded_rollback";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(4)?.hosts();
    let site = Site::install(hosts, &binaries)?;
    let [first, second, _] = site.nodes;
    let addresses = site.nodes.map(Host::address).join(" ");
    let step = |host: &Host, name: &str| steps::run(host, STEPS, &format!("{name} {addresses}"));
    for node in site.nodes {
        node.write("/root/vms/runner.nix", runners::FUNCTION, 0o644)?;
        step(node, "install_guest")?;
    }

    step(first, "start")?;
    step(first, "open_site")?;
    step(second, "serve_without_daemon")?;
    step(first, "close_site")?;
    step(second, "is_cut_off")?;
    step(first, "delete_site")?;
    step(site.outside, "start_client")?;
    for name in ["failed_update", "aborted_canary", "rename", "roll_back", "canary"] {
        step(first, name)?;
    }
    let leads = leader(hosts, first)?;
    let survivor =
        site.nodes.into_iter().find(|node| node.name() != leads.name()).context("no other node")?;
    leads.kill()?;
    step(survivor, "abort_after_failover")?;
    step(site.outside, "check_client")?;
    step(survivor, "guarded_paths")?;
    step(survivor, "exemptions")
}
