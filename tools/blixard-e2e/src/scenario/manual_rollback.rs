//! Rollbacks need neither the flake nor a builder.

use anyhow::{Context as _, ensure};

use super::Context;
use super::cluster::{Kind, start_cluster};
use super::guest::{Guest, field};
use crate::host::Host;
use crate::runners::{self, Runner};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let [builder, first, second] = &start_cluster(context, [Kind::Builds, Kind::Runs, Kind::Runs])?;
    for version in 1..=3 {
        let script = format!("echo version-{version}; exec sleep infinity");
        let db = Runner { script: &script, ..Runner::sleeper("db") };
        let web = Runner { name: "web", spec: "replicas = 2; update.minHealthyMs = 100;", ..db };
        runners::deploy(builder, &[db, web])?;
    }

    // The flake's only copy is on the builder.
    builder.kill()?;
    first.await_success("blixard deployment list")?;
    for (caller, command, db, web) in [
        (first, "rollback --to 1", 1, 1),
        (first, "rollback --to 3", 3, 3),
        (second, "vm rollback web", 3, 2),
        (second, "vm rollback db 1", 1, 2),
        // These undo the two `vm rollback`s, and then deployment 3.
        (first, "rollback", 3, 2),
        (first, "rollback", 3, 3),
        (first, "rollback", 2, 2),
    ] {
        caller.shell(&format!("blixard {command}"))?;
        check_versions(caller, db, web).with_context(|| format!("after `{command}`"))?;
    }
    Ok(())
}

/// Checks that `db` and both replicas are healthy, and that they last booted these versions.
fn check_versions(host: &Host, db: u32, web: u32) -> anyhow::Result<()> {
    for (name, version) in [("db", db), ("web-0", web), ("web-1", web)] {
        let shown = Guest { host, name }.shown()?;
        ensure!(
            field(&shown, "status") == "healthy" && field(&shown, "runningGeneration") == version,
            "{shown}"
        );
        host.await_success(&format!(
            "blixard logs {name} 2>/dev/null | grep version- | tail -1 | grep version-{version}"
        ))?;
    }
    Ok(())
}
