//! Sets up and measures the daemons of many test hosts.

use std::fs;

use anyhow::{Context as _, ensure};
use blixard_e2e::host::{Binaries, Host};

use crate::on_host::resident_megabytes;

pub(super) const SERVERS: usize = 3;
const THREADS: usize = 4;
/// Real servers do not compete with every host for two cores, so their daemons go first.
const OWN_CORES: &str = "cd /etc/systemd/system; mkdir blixardd.service.d
    printf '[Service]\\nCPUSchedulingPolicy=rr\\n' >blixardd.service.d/first.conf";
const DAEMON_CGROUP: &str = "/sys/fs/cgroup/system.slice/blixardd.service";

pub(super) fn number(count: usize) -> f64 {
    u32::try_from(count).map_or(f64::NAN, f64::from)
}

/// All test hosts share these limits of the machine's kernel.
pub(super) fn check_kernel_limits(hosts: usize) -> anyhow::Result<()> {
    for (name, needed) in [
        ("fs.inotify.max_user_instances", hosts * 10),
        ("net.ipv4.neigh.default.gc_thresh3", hosts * hosts * 2),
    ] {
        let limit: usize =
            fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/")))?.trim().parse()?;
        ensure!(limit >= needed, "{name} is {limit}; for {hosts} hosts, run `sysctl {name}={needed}`");
    }
    Ok(())
}

/// The first hosts go first.
pub(super) fn in_parallel(
    hosts: &[Host],
    work: impl Fn(&Host) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let work = &work;
        let start = |first| scope.spawn(move || hosts.iter().skip(first).step_by(THREADS).try_for_each(work));
        let threads: Vec<_> = (0..THREADS).map(start).collect();
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a thread has panicked")?)
    })
}

/// The hosts share a few cores, so they get the long lease.
fn config(host: &Host, roles: &str) -> String {
    format!(
        "[node]\nname = \"{name}\"\nroles = {roles}\n[host]\ncpu_overcommit = 16\n[fencing]\nprofile = \"relaxed\"\n\
         [cluster]\nlisten = \"{address}:7440\"\n",
        name = host.name(),
        address = host.address(),
    )
}

pub(super) fn form_cluster(all: &[Host], binaries: &Binaries) -> anyhow::Result<()> {
    let (first, others) = all.split_first().context("no hosts")?;
    for server in all.iter().take(SERVERS) {
        server.shell(OWN_CORES)?;
    }
    first.install_blixard_with(binaries, &config(first, r#"["server", "host", "builder"]"#))?;
    first.run_ok(&["blixard", "cluster", "init"])?;
    let join = |host: &Host, roles, token_arguments| {
        let token = first.shell(&format!("blixard cluster token create {token_arguments}"))?;
        host.write("/etc/blixard/join", token.trim(), 0o600)?;
        host.install_blixard_with(binaries, &(config(host, roles) + "join_file = \"/etc/blixard/join\"\n"))
    };
    let (servers, hosts) = others.split_at(SERVERS - 1);
    servers.iter().try_for_each(|server| join(server, r#"["server", "host"]"#, ""))?;
    in_parallel(hosts, |host| join(host, r#"["host"]"#, "--role host"))?;
    first.await_success(&format!("[ $(blixard node list | grep -cw ready) = {} ]", all.len())).map(drop)
}

/// The CPU time that the daemons and the programs in their units have used.
pub(super) fn cpu_ms(hosts: &[Host]) -> anyhow::Result<f64> {
    let of_host = |host: &Host| {
        let stat = fs::read_to_string(host.see(&format!("{DAEMON_CGROUP}/cpu.stat"))?)?;
        let usage =
            stat.lines().find_map(|line| line.strip_prefix("usage_usec ")).context("no usage_usec")?;
        anyhow::Ok(usage.parse::<f64>()? / 1000.0)
    };
    hosts.iter().map(of_host).sum()
}

/// The resident memory of the daemons.
pub(super) fn megabytes(hosts: &[Host]) -> anyhow::Result<f64> {
    let status = "cat /proc/$(systemctl show --value --property MainPID blixardd)/status";
    hosts.iter().map(|host| resident_megabytes(&host.shell(status)?)).sum()
}
