//! `gitops`: what polling and notifications cost. docs/dev/benchmarks.md describes the method.

use std::cell::Cell;

use anyhow::ensure;
use blixard_e2e::forge::{Forge, set_secret};
use blixard_e2e::host::{Binaries, Host};
use blixard_e2e::image::Image;
use blixard_e2e::ingress::apply;
use blixard_e2e::runners::{self, Runner};
use blixard_e2e::scenario::grow;
use blixard_e2e::step;
use blixard_e2e::test_cluster::{Lifetime, TestCluster};
use blixard_e2e::{Workspace, wait};

use super::outcome::{Better, Limit, NO_LIMIT, Rounds, alternate};
use super::{Bench, Outcome};

pub(crate) const BENCH: Bench = Bench {
    name: "gitops",
    measures: "the cost of an idle poll; `gitops sync` compared with `deploy`; messages for a lost host; a hung receiver",
    run,
};

/// Selects the existing debug binaries.
const SMOKE_VARIABLE: &str = "BLIXARD_BENCH_SMOKE";
const ROUNDS: u32 = 9;
const RECEIVER_ROUNDS: u32 = 5;
const IDLE_POLLS: u32 = 20;

struct Rig<'a> {
    server: &'a Host,
    forge: Forge<'a>,
    /// Makes each runner a new one.
    changes: Cell<u32>,
}

fn run(workspace: &Workspace) -> anyhow::Result<Outcome> {
    let (binaries, name) = if std::env::var_os(SMOKE_VARIABLE).is_some() {
        (Binaries::built(workspace)?, "gitops, smoke test of debug builds")
    } else {
        step::build_release(workspace)?;
        (Binaries::released(workspace)?, BENCH.name)
    };
    let image = Image::ready(workspace, &mut step::say)?;
    let test_cluster = TestCluster::start(workspace, &image, 3, Lifetime::Attached)?;
    let rig = Rig {
        server: test_cluster.host(0)?,
        forge: Forge::start(test_cluster.host(2)?)?,
        changes: Cell::new(0),
    };
    rig.server.install_blixard(&binaries)?;
    let key = rig.forge.key("deploy_key")?;
    set_secret(rig.server, "key", &key)?;
    rig.server.write("/root/.ssh/id_ed25519", key + "\n", 0o600)?;
    rig.server.write("/root/.ssh/known_hosts", format!("* {}\n", rig.forge.key("host_key.pub")?), 0o600)?;

    let mut outcome = Outcome::new(name, ROUNDS);
    let (entries, evaluations) = step::step("idle polls", || rig.idle())?;
    for (metric, ours) in
        [("Raft entries in 20 idle polls", entries), ("evaluations in 20 idle polls", evaluations)]
    {
        outcome.add_limit(&Limit { metric, unit: "", ours, must: 0.0 }, Better::Lower);
    }
    let mut add = |metric, must, pairs: Vec<(f64, f64)>| {
        step::say(&format!("{metric}: {pairs:.2?}"));
        outcome.add_rounds(&Rounds { metric, unit: "s", pairs, must, goal: must.min(1.0) });
    };
    rig.follow("1h")?;
    add("sync / deploy of the commit", 1.2, alternate(ROUNDS, || rig.sync(), || rig.deploy_commit())?);
    add(
        "sync / deploy of a directory",
        NO_LIMIT,
        alternate(ROUNDS, || rig.sync(), || rig.deploy_directory())?,
    );
    rig.server.shell("blixard vm delete pulled pushed")?;
    let failed = Runner {
        name: "job",
        build: "",
        script: "exit 1",
        spec: r#"kind = "task"; health = { }; restart.burst = 1;"#,
    };
    rig.server.shell(&format!(
        "cp -r {} /root/job; blixard deploy /root/job || true",
        runners::write(rig.server, &[failed])?
    ))?;
    add(
        "deploy, hung / working receiver",
        1.1,
        alternate(RECEIVER_ROUNDS, || rig.notified("hang"), || rig.notified("ok"))?,
    );
    rig.server.shell("blixard vm delete job local")?;

    let ours = step::step("a lost host", || rig.lose(test_cluster.host(1)?, &binaries))?;
    outcome
        .add_limit(&Limit { metric: "messages for a lost host", unit: "", ours, must: 3.0 }, Better::Lower);
    test_cluster.end()?;
    Ok(outcome)
}

impl Rig<'_> {
    fn next_script(&self) -> String {
        self.changes.set(self.changes.get() + 1);
        format!("exec sleep infinity # {}", self.changes.get())
    }

    /// Pushes a changed VM to the repository of its name.
    fn push(&self, name: &str) -> anyhow::Result<String> {
        self.forge.push(name, &[Runner { script: &self.next_script(), ..Runner::sleeper(name) }], "a change")
    }

    fn follow(&self, interval: &str) -> anyhow::Result<()> {
        let (access, signer) = (self.forge.access("pulled")?, self.forge.key("signer.pub")?);
        let keys =
            format!(r#"{access} user = "admin"; signers = [ "{signer}" ]; intervalMs = "{interval}";"#);
        apply(self.server, &format!("gitops.pulled = {{ {keys} }};"))?;
        self.server.shell("blixard gitops sync").map(drop)
    }

    /// Times a command once the builder has checked its earlier evaluations.
    fn time(&self, argv: &[&str]) -> anyhow::Result<f64> {
        self.await_quiet()?;
        let (result, took) = wait::timed(|| self.server.run_ok(argv));
        result.map(|_| took.as_secs_f64())
    }

    fn await_quiet(&self) -> anyhow::Result<()> {
        let quiet = "for _ in 1 2 3; do sleep 0.1; [ -z \"$(pgrep -x nix)\" ]; done";
        self.server.await_success(quiet).map(drop)
    }

    fn sync(&self) -> anyhow::Result<f64> {
        self.push("pulled")?;
        self.time(&["blixard", "gitops", "sync", "pulled"])
    }

    fn deploy_commit(&self) -> anyhow::Result<f64> {
        let flake = format!("git+{}?ref=main&rev={}", self.forge.url("pushed"), self.push("pushed")?);
        self.time(&["blixard", "deploy", &flake])
    }

    fn deploy_directory(&self) -> anyhow::Result<f64> {
        let flake = runners::write(
            self.server,
            &[Runner { script: &self.next_script(), ..Runner::sleeper("local") }],
        )?;
        self.time(&["blixard", "deploy", flake])
    }

    /// The Raft entries and the evaluations during the polls.
    fn idle(&self) -> anyhow::Result<(f64, f64)> {
        self.push("pulled")?;
        self.follow("1s")?;
        let number = |script: &str| anyhow::Ok(self.server.shell(script)?.trim().parse::<f64>()?);
        let started =
            |purpose: &str| format!("journalctl -o cat | grep -c '^Starting blixard-confined-{purpose}'");
        let pass = |polls: u32| {
            let until = number(&started("git"))? + f64::from(polls);
            self.server.await_success(&format!("[ $({}) -ge {until} ]", started("git")))
        };
        let counts = || {
            let index = number(r#"blixard cluster status --json | grep -m 1 -oP '"lastLogIndex": \K\d+'"#)?;
            anyhow::Ok((index, number(&started("eval"))?))
        };
        // The deployment's own entries and checks end first.
        pass(10)?;
        let before = counts()?;
        pass(IDLE_POLLS)?;
        let after = counts()?;
        Ok((after.0 - before.0, after.1 - before.1))
    }

    /// The mean time of three deployments that begin when a new receiver gets the message about the failed task.
    fn notified(&self, mode: &str) -> anyhow::Result<f64> {
        let name = format!("hook-{}", self.changes.get());
        self.forge.add_hook(self.server, &name)?;
        self.forge.set_hook(&name, mode)?;
        apply(self.server, &format!(r#"notifications.{name}.urlSecret = "admin/{name}";"#))?;
        self.forge.0.await_success(&format!("test -e /run/hooks/{name} -o -e /run/hooks/{name}.hangs"))?;
        let seconds = (0..3).map(|_| self.deploy_directory()).sum::<anyhow::Result<f64>>()?;
        ensure!(
            mode == "ok" || self.server.shell("pgrep -x curl").is_ok(),
            "the request ended before the deployments"
        );
        Ok(seconds / 3.0)
    }

    /// No other host can take the VMs, which is the case with the most to report.
    fn lose(&self, host: &Host, binaries: &Binaries) -> anyhow::Result<f64> {
        let server = self.server;
        grow(server, host, binaries)?;
        host.shell("printf '[host]\ncpu_overcommit = 200\n' >> /etc/blixard/blixardd.toml; systemctl restart blixardd")?;
        server.run_ok(&["blixard", "node", "cordon", server.name()])?;
        runners::deploy(
            server,
            &[Runner::sleeper("app").with_spec(r#"replicas = 100; placement.onPartition = "replace";"#)],
        )?;
        self.forge.add_hook(server, "lost")?;
        apply(server, r#"notifications.lost.urlSecret = "admin/lost";"#)?;
        host.kill()?;
        self.forge.await_request("lost", "100 VMs of node")?;
        host.boot()?;
        server.await_success("[ $(blixard vm list | grep -c ' healthy') = 100 ]")?;
        self.forge.await_request("lost", "no VM of node")?;
        server.shell("sleep 25")?;
        let messages = self.forge.requests("lost")?;
        step::say(&messages.join("\n"));
        // This machine's own disk may be nearly full.
        let messages =
            messages.iter().filter(|message| message.contains("VM") || !message.contains("MiB free"));
        Ok(f64::from(u32::try_from(messages.count())?))
    }
}
