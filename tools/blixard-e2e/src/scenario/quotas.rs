//! Quotas and `allow` on two servers, of which only the first builds. The second one forwards its deployments.
//!
//! The checks are commands that a user types, so they are a shell script. The VMs only sleep, so nothing boots.

use anyhow::Context as _;

use super::Context;
use super::cluster::{Kind, await_equal_states, init, join};
use crate::host::Host;
use crate::runners::{self, Runner};

const SCRIPT: &str = include_str!("quotas.sh");

/// The script copies the flake of this VM, and replaces the words in capitals.
const TEMPLATE: Runner<'_> = Runner { build: "BUILD", spec: "SPEC", ..Runner::sleeper("NAME") };

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<2>()?;
    let [builder, witness] = &hosts;
    for node in &hosts {
        node.write("/srv/quotas.sh", SCRIPT, 0o755)?;
        runners::write(node, &[TEMPLATE])?;
    }
    let api = |node: &Host| format!("[api]\nlisten = \"{}:7443\"\n", node.address());
    init(builder, &binaries, Kind::AllRoles, &api(builder))?;
    join(witness, &binaries, builder, Kind::Witness)?;

    step(builder, "applies_policy")?;
    step(witness, "refuses_before_building")?;
    step(witness, "checks_role_of_forwarded_caller")?;
    for name in [
        "counts_stopped_vms_and_kept_volumes",
        "admits_one_of_two_racing_deployments",
        "lowered_quota_stops_nothing",
        "needs_allow_for_host_resources",
        "flake_name_stays_in_tenant",
    ] {
        step(builder, name)?;
    }
    await_equal_states(&hosts).map(drop)
}

fn step(node: &Host, name: &str) -> anyhow::Result<()> {
    node.run_ok(&["/srv/quotas.sh", name]).map(drop).with_context(|| format!("the step {name} failed"))
}
