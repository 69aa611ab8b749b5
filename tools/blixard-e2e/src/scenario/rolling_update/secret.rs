//! Changes the secrets of three replicas, while clients use the published port.

use anyhow::ensure;

use super::Rig;
use crate::scenario::Context;
use crate::tap_guest::{self, PORT, serving_secrets};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let rig = Rig::start(context)?;
    let admin = rig.builder;
    admin.shell("printf one | blixard secret set key; printf a | blixard secret set salt")?;
    let keys = r#"replicas = 3; secrets = [ "key" "salt" ]; restart.burst = 1; update.minHealthyMs = 3000; update.canary = 1;"#;
    admin.run_ok(&["blixard", "deploy", tap_guest::write(admin, &serving_secrets("key salt", 1), keys)?])?;
    admin.await_success("blixard network check")?;
    let clients = rig.clients()?;
    let all_serve = |version: &str| {
        let seen =
            format!("for _ in {{1..12}}; do curl -sS localhost:{PORT}; done | sort -u | cut -d ' ' -f 2");
        admin.await_success(&format!("[ \"$({seen} | xargs)\" = '{version} {version} {version}' ]")).map(drop)
    };

    admin.shell("printf two | blixard secret set key | grep 'in deployment 2'")?;
    clients[0].await_version("twoa")?;
    rig.kill_leader()?;
    rig.await_result(2, "succeeded")?;
    all_serve("twoa")?;

    admin.shell("printf bad | blixard secret set key")?;
    rig.await_result(3, "reverted")?;
    // A replica that starts now must get the good value too.
    admin.run_ok(&["blixard", "vm", "restart", "web-2"])?;
    all_serve("twoa")?;

    admin
        .shell("printf three | blixard secret set key --stage; printf b | blixard secret set salt --stage")?;
    admin.run_ok(&["blixard", "vm", "restart", "web-1"])?;
    all_serve("twoa")?;
    admin.run_ok(&["blixard", "secret", "apply"])?;
    rig.await_result(4, "succeeded")?;
    all_serve("threeb")?;

    admin.run_ok(&["blixard", "secret", "rollback", "key"])?;
    rig.await_result(5, "succeeded")?;
    all_serve("twob")?;
    let pages = Rig::stop(clients)?;
    ensure!(
        !pages.iter().any(|page| page.contains("threea")),
        "the staged secrets were not applied together"
    );
    Ok(())
}
