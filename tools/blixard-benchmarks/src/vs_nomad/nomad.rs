//! Nomad from conda-forge, installed under `target/`, and a cluster of it on test hosts.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::step;

use super::SERVICES;
use super::processes::Product;

const PACKAGE: &str = "nomad=1.11";

pub(super) const START: &str = "nomad job run -detach /root/services.nomad.hcl";
pub(super) const STOP: &str = "nomad job stop -detach -purge services";
/// Succeeds once no allocation is left, in the cluster's state or on a host's disk.
pub(super) const IS_GONE: &str = "nomad system gc; [ \"$(curl -fsS 127.0.0.1:4646/v1/allocations)\" = [] ]";

/// The settings of the unit that Nomad's packages ship, as far as they affect its services.
const UNIT: &str = "[Service]
ExecStart=/usr/local/bin/nomad agent -config /etc/nomad.hcl
KillMode=process
Restart=on-failure
RestartSec=2
TasksMax=infinity
LimitNOFILE=65536
[Install]
WantedBy=multi-user.target
";

/// Returns the path of Nomad, installing it if needed.
pub(super) fn program(workspace: &Workspace) -> anyhow::Result<PathBuf> {
    let dir = workspace.target().join("bench/nomad");
    let program = dir.join("bin/nomad");
    if !program.exists() {
        let mut install = Command::new("micromamba");
        install
            .args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"])
            .arg(dir)
            .arg(PACKAGE);
        step::step("installing Nomad with micromamba", || step::output(&mut install))?;
    }
    Ok(program)
}

/// Timings and scheduling keep their defaults. Everything that would contact more than the test hosts is off: the update
/// check, Consul, the fingerprints of clouds, and other drivers.
fn config(host: &Host, hosts: &[Host]) -> String {
    let (address, count) = (host.address(), hosts.len());
    let servers: Vec<_> = hosts.iter().map(Host::address).collect();
    format!(
        r#"data_dir = "/var/lib/nomad"
disable_update_check = true
advertise {{
  http = "{address}"
  rpc = "{address}"
  serf = "{address}"
}}
consul {{
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}}
server {{
  enabled = true
  bootstrap_expect = {count}
  server_join {{ retry_join = {servers:?} }}
}}
client {{
  enabled = true
  servers = {servers:?}
  network_interface = "host0"
  options = {{
    "fingerprint.allowlist" = "arch,cgroup,cpu,host,memory,network,nomad,signal,storage"
    "driver.allowlist" = "raw_exec"
  }}
}}
plugin "raw_exec" {{
  config {{ enabled = true }}
}}
"#
    )
}

/// One group, whose instances Nomad spreads over the hosts.
fn job() -> String {
    let arguments = Product::Nomad.arguments("${NOMAD_ALLOC_INDEX}");
    format!(
        r#"job "services" {{
  group "service" {{
    count = {SERVICES}
    task "sleep" {{
      driver = "raw_exec"
      config {{
        command = "/usr/bin/sleep"
        args = {arguments:?}
      }}
      resources {{
        cpu = 20
        memory = 32
      }}
    }}
  }}
}}
"#
    )
}

pub(super) fn form_cluster(hosts: &[Host], program: &Path) -> anyhow::Result<()> {
    for host in hosts {
        host.copy_in(program, "/usr/local/bin/nomad", 0o755)?;
        host.write("/etc/nomad.hcl", config(host, hosts), 0o644)?;
        host.write("/etc/systemd/system/nomad.service", UNIT, 0o644)?;
        host.write("/root/services.nomad.hcl", job(), 0o644)?;
        host.run_ok(&["systemctl", "enable", "nomad.service"])?;
    }
    // A server that finds no peer waits 30 s before it tries again, so all start together.
    hosts.iter().try_for_each(|host| host.run_ok(&["systemctl", "start", "nomad.service"]).map(drop))?;
    await_ready(hosts)
}

/// Waits until all hosts accept services and vote.
pub(super) fn await_ready(hosts: &[Host]) -> anyhow::Result<()> {
    let (first, count) = (hosts.first().context("no hosts")?, hosts.len());
    let ready = format!(
        "[ $(nomad node status | grep -cw ready) = {count} ] && \
         [ $(nomad operator raft list-peers | grep -cw true) = {count} ]"
    );
    first.await_success(&ready).map(drop).with_context(|| first.journal("nomad").unwrap_or_default())
}

pub(super) fn leader(hosts: &[Host]) -> anyhow::Result<&Host> {
    let leader = hosts.first().context("no hosts")?.shell("curl -fsS 127.0.0.1:4646/v1/status/leader")?;
    let leads = |host: &&Host| leader.starts_with(&format!("\"{}:", host.address()));
    hosts.iter().find(leads).context("Nomad has no leader")
}
