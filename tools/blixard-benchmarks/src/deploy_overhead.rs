//! `deploy-overhead`: the time that Blixard adds to building and starting.
//!
//! One host runs 20 prebuilt runners that only sleep. `blixard deploy` is compared with a shell script that runs
//! `nix build` on the same attributes and `systemd-run` for each, with Blixard's limits and sandbox, until all units
//! are active. The two alternate, each on a source tree that has never been evaluated. Each then runs again on the same
//! tree: Blixard with everything running, and the script after its units were stopped, because it cannot start a
//! running unit.

use std::time::Duration;

use blixard_e2e::Workspace;
use blixard_e2e::fixture::{self, Fixture};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::step;
use blixard_e2e::wait::{self, Seen};

use super::on_host::{self, timed};
use super::outcome::{Better, Limit, Ratio};
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "deploy-overhead",
    measures: "20 VMs: first and unchanged deploy, compared with `nix build` and `systemd-run`; daemon memory",
    run,
};

const VMS: u32 = 20;
const ROUNDS: u32 = 5;
const SETTLE_LIMIT: Duration = Duration::from_mins(3);

const CONFIG: &str = "[metrics]\nlisten = \"127.0.0.1:9440\"\n[web]\nlisten = \"127.0.0.1:7480\"\n[host]\ncpu_overcommit = 20\n";

const SCRIPT: &str = r#"#!/bin/bash
# What a person would write: build all, start each, be sure that it is up.
set -euo pipefail
refs=()
for n in $(seq "$2"); do refs+=("$1#microvms.sleeper-$n"); done
mkdir -p /var/lib/peer
mapfile -t outs < <(nix build --out-link /var/lib/peer/result --print-out-paths "${refs[@]}")
n=0
for out in "${outs[@]}"; do
  n=$((n + 1))
  install -d -o "peer-$n" -g "peer-$n" -m 700 "/var/lib/peer/$n"
  systemd-run --quiet --unit="peer-$n" --slice=blixard-default.slice --collect \
    --uid="peer-$n" --gid="peer-$n" --working-directory="/var/lib/peer/$n" \
    -p Type=exec -p Restart=always -p RestartSec=1 -p KillSignal=SIGKILL \
    -p MemoryMax=32M -p TasksMax=1024 -p OOMPolicy=kill -p CPUQuota=200% -p CPUWeight=100 \
    -p LimitMEMLOCK=infinity -p RuntimeDirectory="peer/$n" -p RuntimeDirectoryMode=0700 \
    -p ReadWritePaths="/var/lib/peer/$n" -p DevicePolicy=closed -p DeviceAllow="/dev/kvm rw" \
    -p NoNewPrivileges=yes -p PrivateTmp=yes -p ProtectHome=yes -p ProtectSystem=strict \
    -p ProtectKernelTunables=yes -p ProtectKernelModules=yes -p ProtectKernelLogs=yes \
    -p ProtectControlGroups=yes -p ProtectClock=yes -p ProtectProc=invisible \
    -p RestrictSUIDSGID=yes -p RestrictRealtime=yes -p LockPersonality=yes -p UMask=0077 \
    -p CapabilityBoundingSet= -p RestrictNamespaces=yes -p SystemCallArchitectures=native \
    -p SystemCallFilter="@system-service seccomp landlock_create_ruleset landlock_add_rule landlock_restrict_self" \
    -p SystemCallErrorNumber=EPERM \
    -p RestrictAddressFamilies="AF_UNIX AF_INET AF_INET6 AF_NETLINK AF_VSOCK" "$out/bin/microvm-run"
done
systemctl --quiet is-active $(seq --format='peer-%g.service' "$2")
"#;

/// The script's accounts are created in advance. Blixard creates the accounts of its VMs itself.
const ACCOUNTS: &str =
    "for n in $(seq \"$1\"); do useradd --system --user-group --no-create-home \"peer-$n\"; done";

/// The durations of one round, in seconds.
struct Round {
    first: (f64, f64),
    again: (f64, f64),
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    step::build_release(workspace)?;
    step::say("profile: release (as shipped); VMs: health.activeForMs = 0");
    let test_cluster = testbed::start(workspace, 1)?;
    let outcome = measure(test_cluster.host(0)?, &Binaries::released(workspace)?);
    outcome.and_then(|outcome| test_cluster.end().map(|()| outcome))
}

fn measure(host: &Host, binaries: &Binaries) -> anyhow::Result<Outcome> {
    host.install_blixard_with(binaries, CONFIG)?;
    host.write("/usr/local/bin/peer", SCRIPT, 0o755)?;
    host.run_ok(&["bash", "-euc", ACCOUNTS, "accounts", &VMS.to_string()])?;
    let flake = fixture::prepare(host, Fixture::Sleepers(VMS))?;
    step::step("building the closures", || peer(host, &flake))?;
    stop_peer(host)?;
    let mut rounds = Vec::new();
    for number in 0..ROUNDS {
        let round = round(host, &flake, number)?;
        let ((ours, peer), (again, peer_again)) = (round.first, round.again);
        step::say(&format!(
            "round {number}: deploy {ours:.2} s, script {peer:.2} s; again {again:.2} s, {peer_again:.2} s"
        ));
        rounds.push(round);
    }
    ours(host, &flake)?;
    host.shell("curl -fsS 127.0.0.1:9440/metrics; curl -sS 127.0.0.1:7480; sleep 3")?;
    let memory = resident_megabytes(host)?;
    let mut outcome = Outcome::new(BENCH.name, ROUNDS);
    let firsts = rounds.iter().map(|round| round.first).collect();
    outcome.add_rounds("deploy of 20 new VMs", "s", firsts, Ratio { must: 1.5, goal: 1.0 });
    let repeats = rounds.iter().map(|round| round.again).collect();
    outcome.add_rounds("deploy of 20 unchanged VMs", "s", repeats, Ratio { must: 0.5, goal: 0.2 });
    let memory = Limit { metric: "RSS of the daemon, 20 VMs, idle", unit: "MB", ours: memory, must: 45.0 };
    outcome.add_aim(&memory, 30.0, Better::Lower);
    Ok(outcome)
}

/// Measures both sides, alternating which goes first, and cleans up afterwards.
fn round(host: &Host, flake: &str, number: u32) -> anyhow::Result<Round> {
    let ours_first = number.is_multiple_of(2);
    let (mut of_ours, mut of_peer) = ((0.0, 0.0), (0.0, 0.0));
    for ours_now in [ours_first, !ours_first] {
        let tree = format!("round {number}, {ours_now}\n");
        host.write(&format!("{flake}/round"), tree, 0o644)?;
        if ours_now {
            of_ours = (ours(host, flake)?, ours(host, flake)?);
            delete_ours(host)?;
        } else {
            of_peer.0 = peer(host, flake)?;
            stop_peer(host)?;
            of_peer.1 = peer(host, flake)?;
            stop_peer(host)?;
        }
    }
    Ok(Round { first: (of_ours.0, of_peer.0), again: (of_ours.1, of_peer.1) })
}

fn ours(host: &Host, flake: &str) -> anyhow::Result<f64> {
    timed(host, &["blixard", "deploy", flake])
}

fn peer(host: &Host, flake: &str) -> anyhow::Result<f64> {
    timed(host, &["peer", flake, &VMS.to_string()])
}

fn stop_peer(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "stop", "peer-*.service"]).map(drop)
}

fn delete_ours(host: &Host) -> anyhow::Result<()> {
    let delete = format!("for n in $(seq {VMS}); do blixard vm delete --no-wait sleeper-$n; done");
    host.shell(&delete)?;
    let left = "blixard vm list 2>/dev/null; systemctl list-units --plain --no-legend 'blixard-vm-*'; \
                find /nix/var/nix/gcroots/blixard -type l";
    wait::until("all VMs, units and roots to be removed", SETTLE_LIMIT, || {
        let left = host.shell(left)?;
        Ok(if left.contains("sleeper") { Seen::Instead(left) } else { Seen::Done(()) })
    })
}

/// The daemon's resident memory in MB (10^6 bytes).
fn resident_megabytes(host: &Host) -> anyhow::Result<f64> {
    let pid = host.run_ok(&["systemctl", "show", "--value", "--property=MainPID", "blixardd"])?;
    let status = host.run_ok(&["cat", &format!("/proc/{}/status", pid.trim())])?;
    on_host::resident_megabytes(&status)
}
