//! Three `blixardd` and three etcd processes on the same test hosts, with mutual TLS between peers and TLS to clients.
//!
//! A write to Blixard is `VmService/SetDesired`, which is authenticated, authorized, deduplicated and audited. etcd's
//! put does less, so the ratio has no limit.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use blixard_e2e::Workspace;
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::runners::{self, Runner};
use blixard_e2e::test_cluster::{Lifetime, TestCluster};

use super::{CALLERS, Load, Plan};
use crate::bench::Outcome;
use crate::bench::outcome::{Better, alternate};
use crate::bench::servers::{cluster_status, form_cluster, leader_address};
use crate::step;

const POLICY: &str = r#"{ outputs = _: { blixard.cluster = {
  tenants.default = { };
  users.load = { roles.default = "operator"; rateLimit = { perSecond = 1000000; burst = 1000000; }; };
}; }; }"#;

/// A cluster accepts about 2,000 changes per second over a minute, so the bursts are spaced to stay below that.
const AVERAGE_RATE_MAX: f64 = 1500.0;

pub(super) fn measure(
    workspace: &Workspace,
    etcd: &Path,
    plan: Plan,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    step::build_release(workspace)?;
    let (binaries, image) = (Binaries::released(workspace)?, Image::ready(workspace, &mut step::say)?);
    let test_cluster = TestCluster::start(workspace, &image, 4, Lifetime::Attached)?;
    let (client, servers) = test_cluster.hosts().split_last().context("no hosts")?;
    let first = test_cluster.host(0)?;
    form_cluster(servers, &binaries)?;
    runners::deploy(first, &[Runner::sleeper("load")])?;
    first.write("/root/policy/flake.nix", POLICY, 0o644)?;
    first.shell("blixard cluster apply /root/policy")?;
    client.copy_in(&binaries.writers, "/usr/local/bin/blixard-bench", 0o755)?;
    start_etcd(servers, client, etcd)?;

    let mut next_burst = Instant::now();
    for callers in CALLERS {
        let load = |target: &str| {
            let (warm_ms, measure_ms) = (plan.warm_ms / 2, plan.measure_ms / 2);
            let command = format!(
                "blixard-bench load --callers {callers} --warm-ms {warm_ms} --measure-ms {measure_ms} {target}"
            );
            let load: Load = serde_json::from_str(&client.shell(&command)?)?;
            ensure!(load.errors == 0, "{} writes failed: {command}", load.errors);
            Ok(load)
        };
        let token =
            first.run_ok(&["blixard", "token", "create", "load", "--address", &leader_address(servers)?])?;
        client.write("/root/token", token, 0o600)?;
        let ours = || {
            std::thread::sleep(next_burst.saturating_duration_since(Instant::now()));
            let (begun, load) = (Instant::now(), load("--token-file token")?);
            next_burst = begun + Duration::from_secs_f64(load.all_writes / AVERAGE_RATE_MAX);
            Ok(load)
        };
        let peer =
            || load(&format!("--ca cert.pem --endpoint http://{}:2379", etcd_leader(servers)?.address()));
        let rate = |load: &Load| load.writes / load.seconds;
        let pairs: Vec<_> =
            alternate(plan.rounds, ours, peer)?.iter().map(|(ours, peer)| (rate(ours), rate(peer))).collect();
        let metric = &format!("writes with TLS, {callers} callers");
        step::say(&format!(
            "{metric}: {pairs:.0?}; term {}",
            cluster_status(first)?.get("term").context("no term")?
        ));
        super::report(outcome, metric, "1/s", pairs, Better::Higher);
    }
    test_cluster.end()
}

/// All nodes use and trust one self-signed certificate.
fn start_etcd(servers: &[Host], client: &Host, program: &Path) -> anyhow::Result<()> {
    let list = |item: fn(&Host) -> String| servers.iter().map(item).collect::<Vec<_>>().join(",");
    client.shell(&format!(
        "openssl req -x509 -newkey ed25519 -noenc -keyout key.pem -out cert.pem -subj /CN=etcd \
         -addext basicConstraints=CA:FALSE -addext subjectAltName={}",
        list(|host| format!("IP:{}", host.address()))
    ))?;
    let members = list(|host| format!("{}=https://{}:2380", host.name(), host.address()));
    for host in servers {
        host.copy_in(program, "/usr/local/bin/etcd", 0o755)?;
        for file in ["/root/key.pem", "/root/cert.pem"] {
            host.copy_in(&client.see(file)?, file, 0o600)?;
        }
        let (name, address) = (host.name(), host.address());
        host.shell(&format!(
            "systemd-run --same-dir etcd --name={name} --initial-cluster={members} --log-level=error \
             --{{listen,initial-advertise}}-peer-urls=https://{address}:2380 \
             --{{listen,advertise}}-client-urls=https://{address}:2379 --listen-client-http-urls=http://127.0.0.1:2381 \
             --{{cert,peer-cert,peer-trusted-ca}}-file=cert.pem --{{key,peer-key}}-file=key.pem --peer-client-cert-auth"
        ))?;
    }
    servers
        .iter()
        .try_for_each(|host| host.await_success("curl -fsS --max-time 5 127.0.0.1:2381/health").map(drop))
}

fn etcd_leader(servers: &[Host]) -> anyhow::Result<&Host> {
    let leads = |host: &&Host| {
        host.shell("curl -fsS 127.0.0.1:2381/metrics | grep -x 'etcd_server_is_leader 1'").is_ok()
    };
    servers.iter().find(leads).context("etcd has no leader")
}
