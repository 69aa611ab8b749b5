//! A running guest's volumes are copied to another tenant.

use serde_json::json;

use super::{await_tidy, expect_failure};
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{API_LISTENER, Kind, bootstrap_config, join};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [host, other] = &context.hosts()?;
    host.install_blixard_with(&binaries, &(bootstrap_config(host, Kind::AllRoles) + API_LISTENER))?;
    let policy = json!({
        "tenants": { "default": {}, "staging": { "quota": { "diskMib": 200 } } },
        "users": { "tester": { "roles": { "default": "operator", "staging": "deployer" } } },
    });
    let (ledger, flake) =
        (Ledger::on(host), ledger::write(host, &json!({ "sizeMib": 64, "cluster": policy }))?);
    host.shell(&format!("blixard cluster init; blixard cluster apply {flake}; blixard deploy {flake}"))?;
    join(other, &binaries, host, Kind::Host)?;
    host.await_success("blixard node list | grep '^n2 .*ready'")?;
    ledger.fill(40)?;
    let early = ledger.next_acked()?;
    host.shell("blixard snapshot create ledger early")?;
    let (acked, sum) =
        (ledger.next_acked()?, host.shell(&format!("tail -c 63M {} | cksum", ledger.image("first")))?);
    for (vm, options, target, acked) in [
        ("default/twin", "", host, acked),
        ("staging/db", "--snapshot early --node n2", other, early),
        ("staging/db", "", other, acked),
    ] {
        host.shell(&format!("blixard volume copy default/ledger {vm} {options} --confirm"))?;
        let dir = format!("/var/lib/blixard/vms/{vm}");
        ledger::check_images(target, &dir, acked)?;
        let copied = target.shell(&format!("tail -c 63M {dir}/first.img | cksum"))?;
        anyhow::ensure!(copied == sum, "{vm} has other data");
    }
    host.shell("blixard snapshot list staging/db | grep before-restore; ! blixard operation list | sed 1d | grep -v succeeded")?;
    expect_failure(host, "volume copy ledger staging/db --confirm", 6, "quota")?;
    let refused = "! BLIXARD_TOKEN=$(blixard token create tester) blixard volume copy default/ledger:second staging/db --confirm";
    host.shell(&format!("{{ {refused}; }} 2>&1 | tee /dev/stderr | grep deployer"))?;
    await_tidy(ledger)
}
