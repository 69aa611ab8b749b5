//! `update`: sends a guest's store image to a host that has its previous generation, compared with `nix copy`.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use super::{LAB, MEMORY_MIB, OURS, ROOT, Setup, THEIRS, WebServer};
use crate::outcome::{Better, Limit, Rounds, alternate};
use crate::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "update",
    measures: "bytes and time to send an erofs image after a small change, compared with `nix copy`",
    run,
};

pub(crate) const LARGE: Bench = Bench {
    name: "update-large",
    measures: "time and memory to send a changed image of 6 GiB, compared with one of 0.6 GiB",
    run: run_large,
};

const ROUNDS: u32 = 3;
const IMAGE_MB_MIN: f64 = 500.0 * 1.048_576;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release_programs(workspace, &["blixard-closure-lab"])?;
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 4, Lifetime::Attached)?;
    let setup = step::step("building two images", || prepare(workspace, &test_cluster))?;
    let web = WebServer::start(setup.source, setup.address)?;
    let outcome = compare(&setup, test_cluster.hosts())?;
    drop(web);
    test_cluster.end().map(|()| outcome)
}

fn prepare<'a>(workspace: &Workspace, test_cluster: &'a TestCluster) -> anyhow::Result<Setup<'a>> {
    let (source, target) = (test_cluster.host(0)?, test_cluster.host(1)?);
    for host in test_cluster.hosts() {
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

fn compare(setup: &Setup<'_>, hosts: &[Host]) -> anyhow::Result<Outcome> {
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
    let pairs = first_transfers(setup, hosts)?;
    outcome.add_rounds(&Rounds {
        metric: "three hosts: relayed / direct",
        unit: "s",
        pairs,
        must: 0.5,
        goal: 0.37,
    });
    for (metric, ours) in
        [("peak memory of the fetcher", memory), ("peak memory of the server", setup.serving_memory()?)]
    {
        outcome.add_limit(&Limit { metric, unit: "MiB", ours, must: MEMORY_MIB }, Better::Lower);
    }
    Ok(outcome)
}

/// The time until all other hosts have the image, without a base: with relaying, and each from the builder.
fn first_transfers(setup: &Setup<'_>, hosts: &[Host]) -> anyhow::Result<Vec<(f64, f64)>> {
    let Setup { address, reference, root, .. } = setup;
    for host in hosts {
        host.shell("tc qdisc replace dev host0 root tbf rate 300mbit burst 128kb latency 50ms")?;
    }
    let targets = hosts.get(1..).context("no hosts")?;
    let transfer = |relays: bool| {
        for host in targets {
            host.await_success(&format!("rm -f {ROOT}; nix-store --gc; test ! -e {root}; sync"))?;
        }
        let fetch = |host: &Host| {
            let relay = if relays { format!("--relay {}:{OURS}", host.address()) } else { String::new() };
            host.shell(&format!("{LAB} fetch --closure '{reference}' --peer {address}:{OURS} {relay}"))
                .map(drop)
        };
        let begun = Instant::now();
        std::thread::scope(|scope| {
            let fetches: Vec<_> = targets.iter().map(|host| scope.spawn(|| fetch(host))).collect();
            fetches.into_iter().try_for_each(|fetch| fetch.join().ok().context("a fetch panicked")?)
        })?;
        Ok(begun.elapsed().as_secs_f64())
    };
    alternate(ROUNDS, || transfer(true), || transfer(false))
}

/// Needs 30 GiB of disk space.
fn run_large(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release_programs(workspace, &["blixard-closure-lab"])?;
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 4, Lifetime::Attached)?;
    let usual = prepare_random(workspace, test_cluster.host(0)?, test_cluster.host(1)?, 615)?;
    let large = prepare_random(workspace, test_cluster.host(2)?, test_cluster.host(3)?, 6150)?;
    let fetch = |setup: &Setup<'_>| {
        let Setup { source, target, root, .. } = setup;
        target.await_success(&format!("nix-store --delete {root}; sync"))?;
        // Both sizes start with their images in the page cache.
        for host in [source, target] {
            host.shell(&format!("cat {ROOT} > /dev/null"))?;
        }
        setup.fetch()
    };
    let rounds = alternate(ROUNDS, || fetch(&large), || fetch(&usual))?;
    let pairs = rounds.iter().map(|(large, usual)| (large.seconds, usual.seconds)).collect();
    step::say(&format!("seconds: {pairs:.1?}"));
    let mut outcome = Outcome::new(LARGE.name, ROUNDS);
    outcome.add_rounds(&Rounds { metric: "6 GiB / 0.6 GiB", unit: "s", pairs, must: 10.0, goal: 10.0 });
    let memory = rounds.iter().map(|(large, _)| large.memory_mib).fold(0.0, f64::max);
    for (metric, ours) in
        [("peak memory of the fetcher", memory), ("peak memory of the server", large.serving_memory()?)]
    {
        outcome.add_limit(&Limit { metric, unit: "MiB", ours, must: MEMORY_MIB }, Better::Lower);
    }
    test_cluster.end().map(|()| outcome)
}

/// Gives the target an image of random data. The source serves the same data with 1 % more in front.
fn prepare_random<'a>(
    workspace: &Workspace,
    source: &'a Host,
    target: &'a Host,
    mib: u32,
) -> anyhow::Result<Setup<'a>> {
    let add_image = |host: &Host, new_mib: u32| {
        host.copy_in(&workspace.target().join("release/blixard-closure-lab"), LAB, 0o755)?;
        host.shell(&format!(
            "head -c {new_mib}M /dev/urandom > image
             head -c {mib}M /dev/zero | openssl aes-128-ctr -K 00 -iv 00 >> image
             mkdir -p $(dirname {ROOT}); ln -s $(nix-store --add image) {ROOT}; rm image; sync; readlink -n {ROOT}"
        ))
    };
    let (root, address) = (add_image(source, mib / 100)?, source.address());
    source.shell(&format!("systemd-run --quiet --unit=ours {LAB} serve --listen {address}:{OURS}"))?;
    add_image(target, 0)?;
    let reference = source.run_ok(&[LAB, "reference", &root])?.trim().to_owned();
    Ok(Setup { source, target, address, root, reference })
}
