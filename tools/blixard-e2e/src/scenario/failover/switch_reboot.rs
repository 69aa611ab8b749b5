//! All links go down at once, first for longer than a lease and then for a moment.

use std::time::Duration;

use anyhow::ensure;

use super::runners::{self, LOCAL_VOLUME, Runner};
use super::{Trio, await_healthy, figure, status};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, await_voters, start_cluster};
use crate::test_cluster::TestCluster;

const STATELESS: [&str; 4] = ["web-1", "web-2", "web-3", "web-4"];
const DATABASE: &str = "database";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::AllRoles, Kind::Runs, Kind::Runs, Kind::Host])?;
    let [builder, second, third, host_only] = &hosts;

    hosts.iter().try_for_each(|host| await_ready(builder, host))?;
    let trio = Trio::watching(&hosts, &[])?;
    let cluster = context.last_cluster()?;

    runners::deploy(builder, &STATELESS.map(Runner::sleeper))?;
    let ticks = "i=0; while sleep 0.2; do i=$((i + 1)); echo tick $i; done";
    let database = Runner { script: ticks, spec: LOCAL_VOLUME, ..Runner::sleeper(DATABASE) };
    runners::deploy_on(builder, &hosts, third, &[database])?;
    status::await_armed(builder)?;
    long_outage(&trio, cluster, builder)?;
    short_stall(&trio, cluster, builder, [second, host_only])?;
    status::check_none_lost(builder)?;
    trio.check_never_twice()
}

/// Takes all links down. One script does it, so that they change together and the duration is exact.
fn cut_all(cluster: &TestCluster, seconds: u32) -> anyhow::Result<()> {
    let set = |state| {
        let commands = cluster.hosts().iter().map(|host| format!("ip link set {} {state}", host.wire()));
        commands.collect::<Vec<_>>().join("; ")
    };
    cluster
        .on_the_bridge(&["sh", "-ec", &format!("{}; sleep {seconds}; {}", set("down"), set("up"))])
        .map(drop)
}

fn long_outage(trio: &Trio, cluster: &TestCluster, queried: &Host) -> anyhow::Result<()> {
    let database = trio.await_run(DATABASE)?;
    let before = STATELESS.iter().map(|vm| trio.await_run(vm)).collect::<anyhow::Result<Vec<_>>>()?;
    cut_all(cluster, 20)?;
    let restored = trio.watch.now();
    let spans = trio.watch.spans();
    ensure!(before.iter().all(|run| !spans.contains(run)), "a stateless VM was not fenced: {spans:?}");
    await_voters(queried, 3)?;
    for run in &before {
        let again = trio.await_run(&run.vm)?;
        ensure!(again.host == run.host, "{} moved from {} to {}", run.vm, run.host, again.host);
        figure(&format!("from the links' return until {} runs", run.vm), restored, again.from);
        await_healthy(queried, &run.vm)?;
    }
    await_healthy(queried, DATABASE)?;
    trio.check_running_for(Duration::ZERO, &[&database])?;
    status::check_none_lost(queried)
}

/// Each of `callers` deploys through the builder, and the last one follows a console, while the network stalls.
fn short_stall(
    trio: &Trio,
    cluster: &TestCluster,
    builder: &Host,
    callers: [&Host; 2],
) -> anyhow::Result<()> {
    let [_, follower] = callers;
    follower.shell(&format!(
        "systemd-run --unit=follow --property=StandardOutput=file:/root/follow blixard vm logs --follow {DATABASE}"
    ))?;
    await_file(follower, "/root/follow", "tick")?;
    for caller in callers {
        let name = format!("from-{}", caller.name());
        let slow = Runner { build: "echo the build has begun; sleep 6", ..Runner::sleeper(&name) };
        let flake = runners::write(caller, &[slow])?;
        caller.write("/root/deploy", "", 0o644)?;
        std::thread::scope(|scope| {
            let script = format!("blixard deploy --print-build-logs {flake} 2>&1 | tee /root/deploy");
            let deployment = scope.spawn(move || caller.shell(&script));
            await_file(caller, "/root/deploy", "the build has begun")?;
            cut_all(cluster, 3)?;
            deployment.join().map_err(|_| anyhow::anyhow!("the deployment's thread panicked"))?
        })?;
        await_healthy(builder, &name)?;
        super::await_renewed(&trio.hosts)?;
    }
    // The console has neither ended nor skipped a line.
    let followed = follower.run_ok(&["cat", "/root/follow"])?;
    let ticks = followed.lines().filter_map(|line| line.split_once("tick ")?.1.trim().parse::<u64>().ok());
    let ticks: Vec<_> = ticks.collect();
    ensure!(ticks.windows(2).all(|pair| matches!(pair, [one, next] if one + 1 == *next)), "{followed}");
    await_file(follower, "/root/follow", &format!("tick {}", ticks.last().unwrap_or(&0) + 5))?;
    follower.run_ok(&["systemctl", "stop", "follow"]).map(drop)
}

fn await_file(host: &Host, path: &str, words: &str) -> anyhow::Result<()> {
    host.await_success(&format!("grep -F '{words}' {path}")).map(drop)
}
