//! `move`: what a move costs a guest that keeps writing. docs/dev/benchmarks.md describes the method.

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::host::Host;
use blixard_e2e::image::Image;
use blixard_e2e::ledger::{self, Ledger};
use blixard_e2e::scenario::{Context, grow, time_failovers};
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use serde_json::json;

use super::outcome::{Better, Limit, NO_LIMIT, Ratio, Rounds};
use super::writes::{Writes, refill, writes_during};
use super::{Bench, Outcome, testbed};

pub(crate) const BENCH: Bench = Bench {
    name: "move",
    measures: "a guest's pause in live and restarting moves compared with a restart; the copy compared with qemu-img; failover on Ceph",
    run,
};

const ROUNDS: u32 = 3;
const SIZE_MIB: u64 = 1025;

/// The ledger, and the host that it moves to next.
struct Mover<'a> {
    ledger: Ledger<'a>,
    other: &'a Host,
    lost_records: u64,
}

#[derive(Debug)]
struct Round {
    restart: Writes,
    restarting: Writes,
    small: Writes,
    large: Writes,
    idle: Writes,
    hypervisor_ms: f64,
    convert_s: f64,
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let rounds = if testbed::is_smoke() { 1 } else { ROUNDS };
    let binaries = testbed::binaries(workspace)?;
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 2, Lifetime::Attached)?;
    let (first, second) = (test_cluster.host(0)?, test_cluster.host(1)?);
    first.install_blixard(&binaries)?;
    let settings = json!({ "pause": "0", "sizeMib": SIZE_MIB, "spec": { "liveMigration": true } });
    first.run_ok(&["blixard", "deploy", ledger::write(first, &settings)?])?;
    grow(first, second, &binaries)?;
    let mut mover = Mover { ledger: Ledger::on(first), other: second, lost_records: 0 };
    let round = |index| step::step("a round of moves", || mover.round(index % 2 == 1));
    let results = (0..rounds).map(round).collect::<anyhow::Result<Vec<_>>>()?;
    step::say(&format!("{results:.1?}"));

    let mut outcome = Outcome::new(&testbed::title(BENCH.name), rounds);
    let ours = f64::from(u32::try_from(mover.lost_records)?);
    outcome
        .add_limit(&Limit { metric: "acknowledged records lost", unit: "", ours, must: 0.0 }, Better::Lower);
    let mut add = |metric, unit, [must, goal]: [f64; 2], pair: fn(&Round) -> (f64, f64)| {
        outcome.add_rounds(metric, unit, results.iter().map(pair).collect(), Ratio { must, goal });
    };
    add("gap, live / restart", "ms", [0.25, 0.05], |round| {
        (round.small.longest_gap_ms, round.restart.longest_gap_ms)
    });
    add("gap, live / QEMU's downtime", "ms", [NO_LIMIT; 2], |round| {
        (round.small.longest_gap_ms, round.hypervisor_ms)
    });
    add("gap, 1 GiB / 64 MiB", "ms", [1.5, 1.0], |round| {
        (round.large.longest_gap_ms, round.small.longest_gap_ms)
    });
    add("gap, restarting move / restart", "ms", [1.3, 1.1], |round| {
        (round.restarting.longest_gap_ms, round.restart.longest_gap_ms)
    });
    add("move of 1 GiB / qemu-img", "s", [4.0, 1.2], |round| (round.large.seconds, round.convert_s));
    let pairs = results.iter().map(|round| (round.large.per_second, round.idle.per_second)).collect();
    outcome.add_figures(
        &Rounds { metric: "writes in a move / idle", unit: "/s", pairs, must: 0.5, goal: 0.8 },
        Better::Higher,
    );
    test_cluster.end()?;
    if rounds == ROUNDS {
        let mut context = Context::released(workspace, &image);
        let pairs = step::step("failovers", || time_failovers(&mut context, rounds))?;
        step::say(&format!("{pairs:.1?}"));
        outcome.add_rounds("failover, RBD / no volume", "s", pairs, Ratio { must: 1.4, goal: 1.1 });
        context.end_clusters()?;
    }
    Ok(outcome)
}

impl Mover<'_> {
    fn round(&mut self, is_reversed: bool) -> anyhow::Result<Round> {
        refill(self.ledger, 64)?;
        let earlier = is_reversed.then(|| self.restart()).transpose()?;
        let (restarting, small) = (self.move_with("--restart")?, self.move_with("--live")?);
        let downtime =
            self.ledger.client.shell("grep -oP 'hypervisorDowntimeMs\": *\\K[0-9]+' /tmp/moved")?;
        let restart = earlier.map_or_else(|| self.restart(), Ok)?;
        refill(self.ledger, 1024)?;
        let earlier = is_reversed.then(|| self.convert()).transpose()?;
        let idle = self.measure("sleep 3")?;
        let large = self.move_with("--live")?;
        let convert_s = earlier.map_or_else(|| self.convert(), Ok)?;
        Ok(Round {
            restart,
            restarting,
            small,
            large,
            idle,
            hypervisor_ms: downtime.trim().parse()?,
            convert_s,
        })
    }

    fn measure(&self, script: &str) -> anyhow::Result<Writes> {
        let Ledger { client, host, .. } = self.ledger;
        let second = [host, self.other].into_iter().find(|host| host.name() != client.name());
        writes_during(&[client, second.context("there is one host")?], script)
    }

    fn restart(&self) -> anyhow::Result<Writes> {
        self.measure("blixard vm restart ledger")
    }

    fn move_with(&mut self, flag: &str) -> anyhow::Result<Writes> {
        let writes = self.measure(&format!("blixard vm move ledger {flag} --json > /tmp/moved"))?;
        let source = self.ledger;
        std::mem::swap(&mut self.ledger.host, &mut self.other);
        let on_source =
            source.host.shell("journalctl --grep='^acked' --lines=1 --output=cat | tr -dc 0-9")?;
        // A guest that has booted on a stale copy would write the lost records again.
        let found = if flag == "--live" { u64::MAX } else { self.ledger.check_found(0)? };
        let acked = self.ledger.next_acked()?;
        let records = ledger::records(self.ledger.host, &self.ledger.image("second"))?;
        self.lost_records += acked.saturating_sub(records) + on_source.parse::<u64>()?.saturating_sub(found);
        source.host.await_success(&format!("! ls {} && sync", source.image("first")))?;
        Ok(writes)
    }

    /// Copies the large image over plain NBD, while the guest keeps writing.
    fn convert(&self) -> anyhow::Result<f64> {
        let address = self.other.address();
        self.other.shell(&format!(
            "truncate -s {SIZE_MIB}M /var/lib/blixard/peer.img
            systemd-run --quiet -p Type=forking qemu-nbd --fork -f raw --cache=none --discard=unmap --bind={address} /var/lib/blixard/peer.img"
        ))?;
        let copy = format!(
            "qemu-img convert -U -n -T none -t none -f raw -O raw {} nbd://{address}",
            self.ledger.image("first")
        );
        let seconds = writes_during(&[self.ledger.host], &copy)?.seconds;
        self.other.shell("rm /var/lib/blixard/peer.img; sync").map(|_| seconds)
    }
}
