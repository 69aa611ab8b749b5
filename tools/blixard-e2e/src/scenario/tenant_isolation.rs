//! Two tenants on a server and a host-only node. The same checks run for tokens and for Unix logins on both sockets.
//!
//! The checks are commands that a user types, so they are a shell script. The VMs only run the agent, so nothing boots.
//! A third host then tests the isolation of guests, with each kind of interface.

use anyhow::Context as _;

use super::Context;
use super::cluster::{Kind, await_ready_count, init, join};
use crate::host::Host;
use crate::runners::{self, Runner};

const SCRIPT: &str = include_str!("tenant_isolation.sh");

const CHECKOUT: Runner<'_> = Runner {
    script: "echo checkout is up; exec /usr/local/bin/blixard-guest --socket agent.sock --no-systemd",
    spec: r#"tenant = "shop"; agent.transport = "serial"; volumes = [ { name = "data"; image = "data.img"; sizeMib = 1; } ];"#,
    ..Runner::agent("checkout")
};
const POSTS: Runner<'_> = Runner::sleeper("posts").with_spec(r#"tenant = "blog";"#);

/// `TILL` and `RIVAL` claim the same vsock CID.
const TILL: Runner<'_> = Runner::sleeper("till").with_spec(r#"tenant = "shop"; vsockCid = 7;"#);
const RIVAL: Runner<'_> = Runner::sleeper("rival").with_spec(r#"tenant = "blog"; vsockCid = 7;"#);
const DRAFTS: Runner<'_> = Runner::sleeper("drafts").with_spec(r#"tenant = "blog";"#);
const ARCHIVE: Runner<'_> = Runner::sleeper("archive").with_spec(r#"tenant = "blog";"#);
/// `SALE` preempts `INDEX`, once the script has replaced their memory with more than half of the host's.
const SALE: Runner<'_> = Runner::sleeper("sale").with_spec(
    r#"tenant = "shop"; resources = { vcpus = 1; memoryMib = LARGE; };
    placement = { priority = 10; preempts = true; constraints = [ { label = "blixard/node"; operator = "in"; values = [ "n1" ]; } ]; };"#,
);
const INDEX: Runner<'_> = Runner::sleeper("index").with_spec(
    r#"tenant = "blog"; resources = { vcpus = 1; memoryMib = LARGE; };
    placement.constraints = [ { label = "blixard/node"; operator = "in"; values = [ "n1" ]; } ];"#,
);

/// Each is written to its own directory in /srv.
const FLAKES: [(&str, &[Runner<'_>]); 7] = [
    ("first", &[CHECKOUT]),
    ("second", &[POSTS]),
    ("shared", &[TILL, DRAFTS, ARCHIVE]),
    ("shrunk", &[DRAFTS]),
    ("conflicting", &[RIVAL]),
    ("urgent", &[SALE]),
    ("modest", &[INDEX]),
];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, host, alone] = &context.hosts()?;
    // Each VM requests a core.
    let api = format!("[host]\ncpu_overcommit = 16\n[api]\nlisten = \"{}:7443\"\n", server.address());
    init(server, &binaries, Kind::AllRoles, &api)?;
    join(host, &binaries, server, Kind::Host)?;
    await_ready_count(server, 2)?;
    for node in [server, host] {
        node.write("/srv/tenant_isolation.sh", SCRIPT, 0o755)?;
        for (name, vms) in FLAKES {
            node.run_ok(&["cp", "-r", runners::write(node, vms)?, &format!("/srv/{name}")])?;
        }
        step(node, &["creates_accounts"])?;
    }

    step(server, &["deploys_without_policy"])?;
    step(host, &["allows_group_without_policy"])?;
    step(server, &["applies_policy"])?;
    host.write("/srv/tokens.tar", std::fs::read(server.see("/srv/tokens.tar")?)?, 0o600)?;
    host.shell("tar -C /srv -xf /srv/tokens.tar")?;
    for (node, way) in [(host, "token"), (server, "login"), (host, "login")] {
        for name in ["separates_tenants", "separates_roles", "reserves_cluster_for_admins", "filters_audit"] {
            step(node, &[name, way])?;
        }
    }
    step(server, &["trusts_root_on_server"])?;
    step(host, &["distrusts_root_on_host"])?;
    step(host, &["limits_rate"])?;
    step(server, &["prunes_only_own_vms"])?;
    step(server, &["hides_names_in_errors"])?;
    step(server, &["hides_names_in_reasons"])?;
    step(server, &["applies_new_policy_at_once"])?;
    super::scripted::run_no_leaks(alone, &binaries, "networks")
}

fn step(node: &Host, arguments: &[&str]) -> anyhow::Result<()> {
    let argv = [&["/srv/tenant_isolation.sh"], arguments].concat();
    node.run_ok(&argv).map(drop).with_context(|| format!("the step {arguments:?} failed"))
}
