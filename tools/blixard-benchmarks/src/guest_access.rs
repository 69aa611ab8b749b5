//! `guest-access`: `vm exec` and `vm cp` compared with OpenSSH, and the cost of the agent and of its health checks.
//!
//! Both sides run on the VM's host and reach the same guest: Blixard over virtio-serial, and OpenSSH over the guest's
//! tap. docs/dev/benchmarks.md describes the method.

mod checks;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use blixard_e2e::web_guest::{self, ADDRESS};

use super::on_host::{resident_megabytes, timed};
use super::outcome::{Better, Limit, NO_LIMIT, Rounds, median};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "guest-access",
    measures: "vm exec and vm cp compared with ssh and scp; the agent's memory; returned memory; CPU time for checking 200 VMs",
    run,
};

/// Selects [`SMOKE`] and the existing debug binaries.
const SMOKE_VARIABLE: &str = "BLIXARD_BENCH_SMOKE";

/// How much is measured.
struct Size {
    rounds: u32,
    /// Calls of each command per round.
    calls: u32,
    megabytes: u32,
    vms: u32,
    /// How long the CPU time of the checks is sampled.
    window: Duration,
}

const FULL: Size = Size { rounds: 3, calls: 5, megabytes: 100, vms: 200, window: Duration::from_secs(30) };
const SMOKE: Size = Size { rounds: 1, calls: 1, megabytes: 5, vms: 5, window: Duration::from_secs(4) };

/// The guest has the default health check, so its agent queries systemd during all measurements.
const FLAKE: &str = r#"{
  outputs = { self }: {
    microvms.web = import ./runner.nix { name = "web"; address = "10.78.0.2"; health.deadlineMs = 280000; };
  };
}
"#;

const SOURCE: &str = "/root/payload";
const RETURNED: &str = "/root/returned";
/// On a tmpfs that has room for one copy.
const IN_GUEST: &str = "/tmp/payload";

const EXEC: [&str; 5] = ["blixard", "vm", "exec", "web", "--"];

/// The times of Blixard and of OpenSSH in each round.
type Pairs = Vec<(f64, f64)>;

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let (size, binaries, name) = if std::env::var_os(SMOKE_VARIABLE).is_some() {
        (SMOKE, Binaries::built(workspace)?, "guest-access, smoke test of debug builds")
    } else {
        step::build_release(workspace)?;
        (FULL, Binaries::released(workspace)?, BENCH.name)
    };
    let image = Image::ready(workspace, &mut step::say)?;
    let mut outcome = Outcome::new(name, size.rounds);
    // Each part has its own host, so that neither disturbs the other.
    for part in [compare_with_openssh, checks::measure] {
        let test_cluster = TestCluster::start(workspace, &image, 1, Lifetime::Attached)?;
        part(test_cluster.host(0)?, &binaries, &size, &mut outcome)?;
        test_cluster.end()?;
    }
    Ok(outcome)
}

fn compare_with_openssh(
    host: &Host,
    binaries: &Binaries,
    size: &Size,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    step::step("booting the guest", || boot(host, binaries))?;
    commands(host, size, outcome)?;
    copies(host, size, outcome)?;
    memory(host, outcome)?;
    returned_memory(host, size, outcome)
}

fn boot(host: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    let flake = web_guest::prepare_with_bridge(host, binaries)?;
    host.write(&format!("{flake}/flake.nix"), FLAKE, 0o644)?;
    host.run_ok(&["blixard", "deploy", &flake])?;
    web_guest::start_sshd(host)?;
    let config = format!(
        "Host shared\nControlPath /run/ssh-master\n\
         Host web shared\nHostName {ADDRESS}\nBatchMode yes\nGSSAPIAuthentication no\n"
    );
    host.write("/root/.ssh/config", config, 0o600)
}

fn exec(host: &Host, script: &str) -> anyhow::Result<String> {
    host.run_ok(&[EXEC.as_slice(), &["sh", "-euc", script]].concat())
}

fn commands(host: &Host, size: &Size, outcome: &mut Outcome) -> anyhow::Result<()> {
    host.shell("systemd-run --quiet -p Type=forking ssh -fNM shared")?;
    let ours = [EXEC.as_slice(), &["true"]].concat();
    // Without its master, `ssh` would silently make a connection of its own. The proxy makes that fail.
    let multiplexed = ["ssh", "-oProxyCommand=false", "shared", "true"];
    let sides: [&[&str]; 3] = [&ours, &["ssh", "web", "true"], &multiplexed];
    // The first calls fill the guest's page cache and QEMU's translation cache.
    sides.iter().try_for_each(|argv| host.run_ok(argv).map(drop))?;
    let (mut plain, mut shared) = (Pairs::new(), Pairs::new());
    for round in 0..size.rounds {
        let mut samples = sides.map(|argv| (argv, Vec::new()));
        for call in 0..size.calls {
            let mut order = samples.each_mut();
            order.rotate_left(usize::try_from(round + call)? % sides.len());
            for (argv, times) in order {
                times.push(timed(host, argv)? * 1000.0);
            }
        }
        let [exec, ssh, master] = samples.map(|(_, times)| median(times).unwrap_or(f64::NAN));
        step::say(&format!(
            "round {round}: vm exec {exec:.0} ms, ssh {ssh:.0} ms, ControlMaster {master:.0} ms"
        ));
        plain.push((exec, ssh));
        shared.push((exec, master));
    }
    host.run_ok(&["ssh", "-O", "exit", "shared"])?;
    let millis = |metric, pairs, must, goal| Rounds { metric, unit: "ms", pairs, must, goal };
    outcome.add_rounds(&millis("vm exec, against ssh", plain, 0.5, 0.5));
    outcome.add_rounds(&millis("vm exec, against ControlMaster", shared, NO_LIMIT, 1.0));
    Ok(())
}

fn copies(host: &Host, size: &Size, outcome: &mut Outcome) -> anyhow::Result<()> {
    let hash =
        host.shell(&format!("head -c {}MB /dev/urandom | tee {SOURCE} | sha256sum", size.megabytes))?;
    let (mut uploads, mut downloads) = (Pairs::new(), Pairs::new());
    for round in 0..size.rounds {
        let hash = (round == 0).then_some(hash.as_str());
        let ours = || round_trip(host, &["blixard", "vm", "cp"], hash);
        let peer = || round_trip(host, &["scp"], hash);
        let (ours, peer) = if round.is_multiple_of(2) {
            (ours()?, peer()?)
        } else {
            let peer = peer()?;
            (ours()?, peer)
        };
        step::say(&format!("round {round}, seconds to and from the guest: vm cp {ours:.2?}, scp {peer:.2?}"));
        uploads.push((ours.0, peer.0));
        downloads.push((ours.1, peer.1));
    }
    for (direction, pairs) in [("to", uploads), ("from", downloads)] {
        let metric = format!("vm cp of {} MB {direction} the guest", size.megabytes);
        outcome.add_rounds(&Rounds { metric: &metric, unit: "s", pairs, must: 1.0, goal: 1.0 });
    }
    Ok(())
}

/// Copies the file to the guest and back, and returns both times in seconds. Verifies both copies if `hash` is given.
fn round_trip(host: &Host, program: &[&str], hash: Option<&str>) -> anyhow::Result<(f64, f64)> {
    let remote = format!("web:{IN_GUEST}");
    let upload = timed(host, &[program, &[SOURCE, &remote]].concat())?;
    let download = timed(host, &[program, &[&remote, RETURNED]].concat())?;
    if let Some(hash) = hash {
        let in_guest = exec(host, &format!("sha256sum < {IN_GUEST}"))?;
        let returned = host.shell(&format!("sha256sum < {RETURNED}"))?;
        ensure!(
            in_guest == hash && returned == hash,
            "`{}` changed the file: sent {hash:?}, the guest has {in_guest:?}, received {returned:?}",
            program.join(" ")
        );
    }
    exec(host, &format!("rm {IN_GUEST}"))?;
    host.run_ok(&["rm", RETURNED])?;
    Ok((upload, download))
}

fn memory(host: &Host, outcome: &mut Outcome) -> anyhow::Result<()> {
    for (program, must) in [("blixard-guest", 10.0), ("journalctl", NO_LIMIT)] {
        let script = format!(
            r#"for pid in $(cat /sys/fs/cgroup/system.slice/blixard-guest.service/cgroup.procs); do
                if grep -qsx {program} "/proc/$pid/comm"; then cat "/proc/$pid/status"; fi
            done"#
        );
        let ours = resident_megabytes(&exec(host, &script)?)
            .with_context(|| format!("cannot read the memory of {program} in the guest"))?;
        let metric = format!("RSS of {program} in the guest");
        outcome.add_limit(&Limit { metric: &metric, unit: "MB", ours, must }, Better::Lower);
    }
    Ok(())
}

/// The baseline is the same guest without the balloon's driver.
fn returned_memory(host: &Host, size: &Size, outcome: &mut Outcome) -> anyhow::Result<()> {
    const FREED_MEGABYTES: f64 = 200.0;
    let resident = || resident_megabytes(&host.shell("cat /proc/$(pgrep qemu-system)/status")?);
    let driver = "/sys/bus/virtio/drivers/virtio_balloon";
    let device = exec(host, &format!("mount -o remount,size=80% /tmp; cd {driver}; printf %s virtio*"))?;
    let returned_percent = |action: &str| {
        exec(
            host,
            &format!("echo {device} > {driver}/{action}; head -c {FREED_MEGABYTES}MB /dev/zero > {IN_GUEST}"),
        )?;
        // Pages that were free before must not count.
        host.shell("sleep 30")?;
        let before = resident()?;
        exec(host, &format!("rm {IN_GUEST}"))?;
        host.shell("sleep 60")?;
        anyhow::Ok((before - resident()?) / FREED_MEGABYTES * 100.0)
    };
    let mut ours = f64::INFINITY;
    for round in 0..size.rounds {
        let (without, with) = (returned_percent("unbind")?, returned_percent("bind")?);
        step::say(&format!("round {round}: {with:.0} % returned, and {without:.0} % without the driver"));
        ours = ours.min(with);
    }
    outcome.add_limit(
        &Limit { metric: "freed memory that the host has back in 60 s", unit: "%", ours, must: 80.0 },
        Better::Higher,
    );
    Ok(())
}
