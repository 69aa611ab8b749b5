//! The first of two machines dies, and is repaired later. The operator runs only the commands that Blixard prints.

use anyhow::{Context as _, ensure};

use super::runners::{self, LOCAL_VOLUME, Runner};
use super::{Trio, await_healthy, figure};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, start_cluster};

/// Adds an `x` to its volume at each start, and prints them all.
const DATABASE: Runner<'_> = Runner::new(
    "db",
    "n=$(head -c 8 data.img | tr -cd x)x; printf $n 1<>data.img; echo starts=$n.; exec sleep infinity",
)
.with_spec(LOCAL_VOLUME);
const VMS: [Runner<'_>; 3] = [DATABASE, Runner::sleeper("web"), Runner::sleeper("cache")];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::AllRoles, Kind::AllRoles])?;
    let [founder, other] = &hosts;

    let trio = Trio::watching(&hosts, &[])?;
    runners::write(other, &VMS)?;
    runners::deploy_on(founder, &hosts, founder, &VMS[..2])?;
    runners::deploy_on(founder, &hosts, other, &VMS)?;
    founder.await_success("blixard vm logs db | grep -F starts=x.")?;

    let killed = trio.watch.now();
    founder.kill()?;
    recover(other)?;
    for vm in ["web", "cache"] {
        await_healthy(other, vm)?;
    }
    figure("from the loss until `web` runs again", killed, trio.await_run("web")?.from);

    founder.boot()?;
    rejoin(founder, other)?;
    await_ready(other, founder)?;
    for vm in VMS {
        await_healthy(founder, vm.name)?;
    }
    // The old cluster has not started it.
    other.await_success("blixard vm logs db | grep -F starts=xx.")?;
    other.await_success("blixard status")?;
    trio.check_never_twice()
}

/// Waits until `status` prints a command that matches a pattern of `grep`, and returns the command.
fn hint(host: &Host, pattern: &str) -> anyhow::Result<String> {
    let script = format!("{{ blixard status 2>&1 || true; }} | tr -s ' \\n' ' ' | grep -o '{pattern}'");
    Ok(host.await_success(&script)?.lines().next().context("no hint")?.trim().to_owned())
}

fn recover(survivor: &Host) -> anyhow::Result<()> {
    survivor.await_success("{ blixard status || true; } | grep -E 'cache.* has stopped on n2'")?;
    let command = hint(survivor, r"systemctl stop blixardd && blixardd recover\( --node-off n[0-9]\)*")?;
    let plan = survivor.run(&["bash", "-c", &command])?;
    ensure!(plan.stdout.contains("Run again with --confirm"), "{}", plan.unexpected("printed no plan"));
    let printed = survivor.shell(&format!("{command} --confirm"))?;
    ensure!(printed.contains("rescheduled at once"), "{printed}");
    let (_, steps) = printed.split_once("Next steps:\n").context("no steps")?;
    survivor.shell(steps).map(drop)
}

fn rejoin(replaced: &Host, survivor: &Host) -> anyhow::Result<()> {
    let create = hint(survivor, "blixard cluster token create --node n[0-9]")?;
    let refused = replaced.run(&["blixard", "vm", "start", "db"])?.refused()?;
    ensure!(refused.contains("recovered on n2") && refused.contains(&create), "{refused}");
    let command = hint(replaced, "systemctl stop blixardd && blixardd rejoin [^`]*")?;
    let plan = replaced.run(&["sh", "-c", "systemctl stop blixardd; blixardd recover"])?;
    ensure!(plan.stdout.contains("already recovered on n2"), "{}", plan.unexpected("did not warn"));
    let command = command.replace("TOKEN", survivor.shell(&create)?.trim());
    replaced.shell(&command)?;
    // An operator who is unsure whether it worked runs it again.
    replaced.shell(&command).map(drop)
}
