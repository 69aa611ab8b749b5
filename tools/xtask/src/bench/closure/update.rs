//! `update`: sends a guest's store image to a host that has its previous generation, compared with `nix copy`.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::image::Image;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use super::{LAB, MEMORY_MIB, OURS, ROOT, Setup, THEIRS, WebServer};
use crate::bench::outcome::{Better, Limit, Rounds};
use crate::bench::{Bench, Outcome};
use crate::step;

pub(in crate::bench) const BENCH: Bench = Bench {
    name: "update",
    measures: "bytes and time to send an erofs image after a small change, compared with `nix copy`",
    run,
};

const ROUNDS: u32 = 3;
const IMAGE_MB_MIN: f64 = 500.0 * 1.048_576;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::cargo(workspace, &["build", "--release", "--bin", "blixard-closure-lab"], &[])?;
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 2, Lifetime::Attached)?;
    let setup = step::step("building two images", || prepare(workspace, &test_cluster))?;
    let web = WebServer::start(setup.source, setup.address)?;
    let outcome = compare(&setup)?;
    drop(web);
    test_cluster.end().map(|()| outcome)
}

fn prepare<'a>(workspace: &Workspace, test_cluster: &'a TestCluster) -> anyhow::Result<Setup<'a>> {
    let (source, target) = (test_cluster.host(0)?, test_cluster.host(1)?);
    for host in [source, target] {
        host.copy_in(&workspace.target().join("release/blixard-closure-lab"), LAB, 0o755)?;
        host.shell(&format!("mkdir -p /scratch/extra $(dirname {ROOT})"))?;
    }
    // The test host's packages alone give too small an image.
    let toolchain = step::output(Command::new("rustc").args(["--print", "sysroot"]))?;
    step::output(
        Command::new("cp")
            .current_dir(toolchain.trim())
            .args(["-r", "bin", "lib"])
            .arg(source.see("/scratch/extra")?),
    )?;
    let images =
        source.run_within(Duration::from_mins(30), &["bash", "-c", include_str!("update.sh")], &[])?.ok()?;
    let (old, new) = images.trim().split_once('\n').context("expected two images")?;
    let address = source.address();
    source.shell(&format!(
        "ln -s {new} {ROOT}; nix copy --to 'file:///scratch/cache?compression=none' {new}
         systemd-run --quiet --unit=ours {LAB} serve --listen {address}:{OURS}"
    ))?;
    std::fs::copy(source.see(old)?, target.see("/scratch/microvm-store-disk.erofs")?)?;
    target.shell(&format!("ln -s $(nix-store --add /scratch/microvm-store-disk.erofs) {ROOT}"))?;
    let reference = source.run_ok(&[LAB, "reference", new])?.trim().to_owned();
    Ok(Setup { source, target, address, root: new.to_owned(), reference })
}

fn compare(setup: &Setup<'_>) -> anyhow::Result<Outcome> {
    let Setup { source, target, address, root, .. } = setup;
    let megabytes = |script: &str| anyhow::Ok(source.shell(script)?.trim().parse::<f64>()? / 1e6);
    let sent = || megabytes("cat /sys/class/net/host0/statistics/tx_bytes");
    let size = megabytes(&format!("stat --format=%s {root}"))?;
    ensure!(size >= IMAGE_MB_MIN, "the image has only {size:.0} MB");
    let reset = || target.await_success(&format!("nix-store --delete {root}; rm -rf /root/.cache/nix; sync"));
    let nix = || {
        reset().and_then(|_| {
            setup.timed(&format!("nix copy --no-check-sigs --from http://{address}:{THEIRS} {root}"))
        })
    };
    let (mut outcome, mut memory) = (Outcome::new(BENCH.name, ROUNDS), 0_f64);
    for (link, shaping, must, goal) in [
        ("unlimited", "true", 1.0, 0.6),
        ("100 Mbit/s", "tc qdisc add dev host0 root tbf rate 100mbit burst 128kb latency 50ms", 0.15, 0.08),
    ] {
        source.shell(shaping)?;
        let (mut times, mut bytes) = (Vec::new(), Vec::new());
        for round in 0..ROUNDS {
            let first = (round % 2 == 1).then(nix).transpose()?;
            reset()?;
            let (before, ours) = (sent()?, setup.fetch()?);
            bytes.push((sent()? - before, size));
            times.push((ours.seconds, first.map_or_else(nix, Ok)?.0));
            memory = memory.max(ours.memory_mib);
        }
        step::say(&format!("{link}: seconds {times:.2?}, MB {bytes:.1?}"));
        outcome.add_rounds(&Rounds {
            metric: &format!("{link}: sent / image"),
            unit: "MB",
            pairs: bytes,
            must: 0.05,
            goal: 0.02,
        });
        outcome.add_rounds(&Rounds {
            metric: &format!("{link}: time / nix copy"),
            unit: "s",
            pairs: times,
            must,
            goal,
        });
    }
    for (metric, ours) in
        [("peak memory of the fetcher", memory), ("peak memory of the server", setup.serving_memory()?)]
    {
        outcome.add_limit(&Limit { metric, unit: "MiB", ours, must: MEMORY_MIB }, Better::Lower);
    }
    Ok(outcome)
}
