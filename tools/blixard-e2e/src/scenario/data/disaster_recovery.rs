//! Every machine is destroyed. A new one serves the old data from the repositories, their passwords and the flake, by the
//! steps in docs/manual/volume-backups.md.

use anyhow::ensure;
use serde_json::json;

use super::servers::{self, S3_LOGIN};
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, bootstrap_config};
use crate::scenario::guest::Guest;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [old, store, new, recovered] = &context.hosts()?;
    let s3 = servers::s3(store)?;
    let repositories = json!({ "default": { "offsite": s3("data") } });
    let cluster_backup =
        json!({ "repository": s3("cluster"), "schedule": { "cron": "* * * * *" }, "keep": { "last": 2 } });
    let spec = json!({ "backup": { "to": "offsite", "schedule": null } });
    let secrets = |tenant: &str| {
        format!(
            "echo password-of-{tenant} | blixard secret set {tenant}/restic; echo {S3_LOGIN} | blixard secret set {tenant}/s3"
        )
    };

    old.install_blixard_with(&binaries, &bootstrap_config(old, Kind::AllRoles))?;
    let flake = ledger::write(
        old,
        &json!({ "cluster": { "backupRepositories": repositories, "backup": cluster_backup }, "spec": spec }),
    )?;
    old.shell(&format!(
        "blixard cluster init; {}; {}; blixard cluster apply {flake}; blixard deploy {flake}",
        secrets("default"),
        secrets("cluster")
    ))?;
    let acked = Ledger::on(old).next_acked()?;
    old.shell("blixard backup create ledger")?;
    let seen = old.shell("blixard events | grep -c cluster-backed-up || true")?;
    old.await_success(&format!("test $(blixard events | grep -c cluster-backed-up) -gt {}", seen.trim()))?;
    old.shell("blixard backup list | grep '(cluster).*current'")?;
    old.kill()?;

    // A new cluster, from the flake.
    new.install_blixard(&binaries)?;
    let flake =
        ledger::write(new, &json!({ "cluster": { "backupRepositories": repositories }, "spec": spec }))?;
    new.shell(&format!(
        "{}; blixard cluster apply {flake}; blixard deploy --no-wait {flake}
        blixard status | grep 'only another cluster has backups'; blixard backup restore ledger --confirm",
        secrets("default")
    ))?;
    let records = Ledger::on(new).check_found(acked)?;
    let address = Guest { host: new, name: "ledger" }.shown()?;
    new.shell(&format!(
        "curl -sS http://{}/ | grep 'version 1'",
        crate::scenario::cluster::text(&address, "address")
    ))?;
    new.kill()?;

    // The old cluster, with its secrets and its policy, from its own backup.
    let (url, (id, key)) = (s3("cluster"), S3_LOGIN.split_once(':').unwrap_or_default());
    recovered.place_blixard(&binaries, &bootstrap_config(recovered, Kind::AllRoles))?;
    recovered.shell(&format!(
        "export RESTIC_PASSWORD=password-of-cluster AWS_ACCESS_KEY_ID={id} AWS_SECRET_ACCESS_KEY={key}
        restic -r {} dump --no-lock latest /blixard.backup > /root/blixard.backup
        blixardd recover --from /root/blixard.backup --node-off {} --confirm
        systemctl start blixardd",
        crate::scenario::cluster::text(&url, "url"),
        old.name()
    ))?;
    recovered.await_success(&format!("blixard node list | grep '{}.*ready'", recovered.name()))?;
    ledger::write(recovered, &json!({ "spec": spec }))?;
    recovered.shell(&format!(
        "blixard deploy --no-wait --take-over {flake}; blixard backup restore ledger --confirm"
    ))?;

    ensure!(Ledger::on(recovered).check_found(acked)? == records, "the recovered cluster has other records");
    Ok(())
}
