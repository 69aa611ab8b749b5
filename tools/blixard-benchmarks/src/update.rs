//! `update`: sends a guest's store image to a host that has its previous generation, compared with `nix copy`.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::step;
use blixard_e2e::test_cluster::TestCluster;
use blixard_e2e::wait::{self, Seen};

use crate::outcome::{Better, Limit, Ratio, alternate};
use crate::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "update",
    measures: "bytes and time to send an erofs image after a small change, compared with `nix copy`",
    run,
};

const LAB: &str = "/usr/local/bin/blixard-closure-lab";
const ROOT: &str = "/nix/var/nix/gcroots/blixard/vms/default/lab/1";
const OURS: u16 = 7000;
const THEIRS: u16 = 7100;
/// Memory limit for each end, in MiB: 32 for the transfer, plus the baseline of a tokio process.
const MEMORY_MIB: f64 = 96.0;
const ROUNDS: u32 = 3;
const IMAGE_MB_MIN: f64 = 500.0 * 1.048_576;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release_programs(workspace, &["blixard-closure-lab"])?;
    let test_cluster = testbed::start(workspace, 4)?;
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
    let images = source
        .run_within(Duration::from_mins(30), &["bash", "-c", include_str!("update/images.sh")], &[])?
        .ok()?;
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
        outcome.add_rounds(&format!("{link}: sent / image"), "MB", bytes, Ratio { must: 0.05, goal: 0.02 });
        outcome.add_rounds(&format!("{link}: time / nix copy"), "s", times, Ratio { must, goal });
    }
    let pairs = first_transfers(setup, hosts)?;
    outcome.add_rounds("three hosts: relayed / direct", "s", pairs, Ratio { must: 0.5, goal: 0.37 });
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

/// The two hosts and the closure to copy.
struct Setup<'a> {
    source: &'a Host,
    target: &'a Host,
    /// The source's address.
    address: &'a str,
    root: String,
    reference: String,
}

struct Ours {
    seconds: f64,
    memory_mib: f64,
}

/// Prints a command's duration in microseconds. The command's output goes to standard error.
const TIMED: &str = r#"begun=$EPOCHREALTIME
eval "$1" >/tmp/timed.log 2>&1 || { tail -n 20 /tmp/timed.log >&2; exit 1; }
echo $(( ${EPOCHREALTIME/./} - ${begun/./} )); cat /tmp/timed.log >&2"#;

impl Setup<'_> {
    fn fetch(&self) -> anyhow::Result<Ours> {
        let address = format!("{}:{OURS}", self.address);
        let command = format!("{LAB} fetch --closure '{}' --peer {address}", self.reference);
        let (seconds, printed) = self.timed(&command)?;
        let peak = printed.lines().find_map(|line| line.strip_circumfix("fetched; peak ", " KiB"));
        let memory_mib = peak.context("the output has no peak memory")?.parse::<f64>()? / 1024.0;
        Ok(Ours { seconds, memory_mib })
    }

    fn timed(&self, command: &str) -> anyhow::Result<(f64, String)> {
        let output = self.target.run(&["bash", "-c", TIMED, "timed", command])?;
        ensure!(output.status.success(), "{}", output.unexpected("failed"));
        let seconds = output.stdout.trim().parse::<f64>()? / 1e6;
        // Both tools must produce the same closure.
        let reference = self.target.run_ok(&[LAB, "reference", &self.root])?;
        ensure!(reference.trim() == self.reference, "a different closure arrived: {reference}");
        Ok((seconds, output.stderr))
    }

    /// Stops the server, which then prints its peak memory.
    fn serving_memory(&self) -> anyhow::Result<f64> {
        self.source.run_ok(&["systemctl", "stop", "ours"])?;
        let printed = self.source.run_ok(&["journalctl", "--unit=ours", "--output=cat", "--no-pager"])?;
        let peak = printed.lines().find_map(|line| line.strip_circumfix("peak ", " KiB"));
        Ok(peak.with_context(|| format!("the output has no peak memory: {printed}"))?.parse::<f64>()?
            / 1024.0)
    }
}

/// Serves the binary cache over HTTP with this machine's Python, in the host's network namespace.
struct WebServer(Child);

impl WebServer {
    fn start(source: &Host, address: &str) -> anyhow::Result<Self> {
        let dir = source.see("/scratch/cache")?;
        let init = dir.components().nth(2).context("the host's path contains no PID")?;
        // Uses keep-alive and serves requests concurrently, as nginx would.
        let program = "import sys, functools as f, http.server as h\n\
            class K(h.SimpleHTTPRequestHandler):\n protocol_version = 'HTTP/1.1'\n log_message = lambda *a: None\n\
            h.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), f.partial(K, directory=sys.argv[3])).serve_forever()";
        let child = Command::new("nsenter")
            .args(["--net", "--target"])
            .arg(init)
            .args(["--", "python3", "-c", program, address, &THEIRS.to_string()])
            .arg(&dir)
            .stdin(Stdio::null())
            .spawn()
            .context("cannot start python3 as the web server")?;
        let server = Self(child);
        wait::until("the web server to respond", Duration::from_secs(20), || {
            let response =
                source.run(&["curl", "-sf", &format!("http://{address}:{THEIRS}/nix-cache-info")])?;
            Ok(if response.status.success() {
                Seen::Done(())
            } else {
                Seen::Instead(response.unexpected("did not respond").to_string())
            })
        })?;
        Ok(server)
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
