//! A VM with data is renamed through Git, and loses its disk. The operator runs only the commands that Blixard prints.

use anyhow::ensure;
use serde_json::json;

use super::expect;
use crate::forge::Forge;
use crate::host::Host;
use crate::ingress::apply;
use crate::ledger::{self, Ledger};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, bootstrap_config, join};
use crate::scenario::data::servers;

const SYNC: &str = "blixard gitops sync infra --timeout 110s";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [admin, host, git, store] = &context.hosts()?;
    admin.install_blixard_with(&binaries, &bootstrap_config(admin, Kind::AllRoles))?;
    admin.shell(&format!("blixard cluster init; blixard node cordon {}", admin.name()))?;
    join(host, &binaries, admin, Kind::Host)?;
    let (forge, (repository, key)) = (Forge::start(git)?, servers::sftp(store)?);
    admin.set_secret("admin/key", &forge.key("deploy_key")?)?;
    admin.shell(&format!(
        "echo password | blixard secret set restic; printf %s '{key}' | blixard secret set ssh"
    ))?;
    push(forge, "db", ":")?;
    apply(
        admin,
        &format!(
            r#"tenants.default = {{ }}; users.ci.roles.default = "deployer";
        backupRepositories.default.main = builtins.fromJSON ''{repository}'';
        gitops.infra = {{ {} user = "ci"; prune = true; }};"#,
            forge.access("infra")?
        ),
    )?;
    expect(admin, SYNC, 0, "volume first starts empty")?;
    admin.run_ok(&["blixard", "node", "uncordon", admin.name()])?;

    let old = Ledger { client: admin, host, name: "db" };
    let backed_up = old.next_acked()?;
    admin.shell("blixard snapshot create db early; blixard backup create db")?;
    rename(forge, old)?;

    host.kill()?;
    follow(admin, &admin.await_success("{ blixard status || true; } | grep 'last backup is'")?)?;
    let restored = Ledger { host: admin, name: "ledger", ..old };
    restored.check_found(backed_up)?;
    expect(admin, &format!("blixard node remove {}", host.name()), 0, "early")?;
    empty_volumes_expire_nothing(restored)
}

fn push(forge: Forge<'_>, name: &str, on_start: &str) -> anyhow::Result<()> {
    let backup = json!({ "to": "main", "schedule": null, "keep": { "last": 1 } });
    let spec = json!({ "backup": backup, "renamedFrom": (name != "db").then_some("db") });
    let flake =
        ledger::write(forge.0, &json!({ "name": name, "sizeMib": 16, "onStart": on_start, "spec": spec }))?;
    forge.push_with("infra", &format!("cp -r {flake}/. ."), "-m change").map(drop)
}

fn rename(forge: Forge<'_>, old: Ledger<'_>) -> anyhow::Result<()> {
    let admin = old.client;
    let acked = old.next_acked()?;
    push(forge, "ledger", "poweroff -f")?;
    expect(admin, SYNC, 8, "ledger")?;
    admin.await_success("blixard vm list | grep 'db .* healthy'")?;
    old.check_found(acked)?;

    let acked = old.next_acked()?;
    push(forge, "ledger", ":")?;
    expect(admin, SYNC, 0, "renamed from default/db")?;
    Ledger { name: "ledger", ..old }.check_found(acked)?;
    admin.await_success("! blixard vm show db")?;
    admin.shell("blixard volume export ledger:first --snapshot early /root/early.img")?;
    ensure!(ledger::records(admin, "/root/early.img")? > 0, "the snapshot is empty");
    Ok(())
}

/// Runs and confirms each command that `hint` quotes.
fn follow(admin: &Host, hint: &str) -> anyhow::Result<()> {
    println!("{hint}");
    for command in hint.split('`').skip(1).step_by(2) {
        expect(admin, &format!("{} --confirm", command.trim_end_matches(" --confirm")), 0, "")?;
    }
    Ok(())
}

fn empty_volumes_expire_nothing(ledger: Ledger<'_>) -> anyhow::Result<()> {
    let admin = ledger.client;
    let acked = ledger.next_acked()?;
    admin.shell(
        "blixard backup create ledger --pin; blixard backup create ledger; blixard vm stop ledger
        for name in first second; do blixard volume delete ledger:$name --confirm; done
        blixard vm start ledger; blixard backup create ledger; blixard backup create ledger",
    )?;
    admin.await_success("[ $(blixard backup list ledger -q | wc -l) -le 3 ]")?;
    let listed = admin.shell("blixard backup list ledger -q | cut -c -8")?;
    let [pinned, last, _empty] = listed.lines().collect::<Vec<_>>()[..] else {
        anyhow::bail!("the backups are {listed}")
    };
    expect(admin, "blixard backup list ledger", 0, "pinned")?;
    expect(admin, "blixard backup restore ledger --confirm", 6, last)?;
    expect(admin, &format!("blixard backup restore ledger {last} --confirm"), 0, "")?;
    ledger.check_found(acked)?;
    expect(
        admin,
        &format!("blixard backup unpin ledger {pinned}; blixard backup delete ledger {last} --confirm"),
        0,
        "",
    )?;
    admin.shell(&format!("! blixard backup list ledger | grep -e pinned -e {last}")).map(drop)
}
