//! `blixard task` on a cluster of three, and a schedule across the death of the leader.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::cluster_of_three;
use super::runners::{self, Runner};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::leader;
use crate::scenario::guest::field;

/// The schedule of these tasks keeps a deployment from running them.
const MANUAL: &str = r#"kind = "task"; restart.burst = 2; schedule.cron = "0 0 29 2 *";"#;
const EVERY_MINUTE: &str =
    r#"kind = "task"; schedule = { cron = "* * * * *"; timeZone = "Europe/Berlin"; };"#;

const fn task<'a>(name: &'a str, script: &'a str) -> Runner<'a> {
    Runner { name, build: "", script, spec: MANUAL }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = cluster_of_three(context, |_, config| config)?;
    let first = hosts.first().context("no hosts")?;
    let leading = leader(&hosts, first)?;
    let survivor = hosts.iter().find(|host| host.name() != leading.name()).context("no follower")?;
    invalid_schedule_changes_nothing(survivor)?;
    let tasks = [
        task("good", "echo first-line; sleep 1; echo last-line"),
        task("bad", "echo broken-line; sleep 1; exit 3"),
        task("long", "exec sleep infinity"),
        task("rare", "echo rare-line; sleep 1"),
    ];
    runners::deploy(survivor, &tasks)?;
    ensure!(runs(&listed(survivor, "good")?).is_empty(), "the deployment ran a scheduled task");
    run_exits_with_result(survivor)?;
    cancel_ends_run(survivor)?;
    task_runs_without_its_builder(survivor, leading)?;
    due_time_survives_leader(survivor, leading)
}

fn task_runs_without_its_builder(builder: &Host, other: &Host) -> anyhow::Result<()> {
    other.run_ok(&["blixard", "node", "drain", builder.name()])?;
    builder.run_ok(&["systemctl", "stop", "blixardd"])?;
    blixard_task(other, "run rare --timeout 2m", 0)?;
    builder.run_ok(&["systemctl", "start", "blixardd"])?;
    crate::scenario::cluster::await_voters(builder, 3)?;
    other.run_ok(&["blixard", "node", "uncordon", builder.name()]).map(drop)
}

/// Runs `blixard task`, checks its exit code, and returns its standard output and standard error.
fn blixard_task(host: &Host, words: &str, code: i32) -> anyhow::Result<String> {
    let output = host.run(&["blixard", "task"].into_iter().chain(words.split(' ')).collect::<Vec<_>>())?;
    ensure!(output.status.code() == Some(code), "expected exit code {code}: {output:?}");
    Ok(output.stdout + &output.stderr)
}

fn listed(host: &Host, name: &str) -> anyhow::Result<Value> {
    let list: Value =
        serde_json::from_str(&host.await_success(&format!("blixard task list {name} --json"))?)?;
    list.pointer("/tasks/0").cloned().context("the task is not listed")
}

fn runs(task: &Value) -> Vec<Value> {
    field(task, "runs").as_array().cloned().unwrap_or_default()
}

fn invalid_schedule_changes_nothing(host: &Host) -> anyhow::Result<()> {
    for (from, to, key) in [("* *", "61 *", "schedule.cron"), ("Berlin", "Atlantis", "schedule.timeZone")] {
        let spec = EVERY_MINUTE.replacen(from, to, 1);
        let flake = runners::write(host, &[task("invalid", "true").with_spec(&spec)])?;
        let refused = host.run(&["blixard", "deploy", flake])?.refused()?;
        ensure!(refused.contains(key), "{refused}");
    }
    ensure!(host.run_ok(&["blixard", "vm", "list", "-q"])?.trim().is_empty(), "a VM was deployed");
    Ok(())
}

fn run_exits_with_result(host: &Host) -> anyhow::Result<()> {
    // The second run must not print the lines of the first.
    for _ in 0..2 {
        let output = blixard_task(host, "run good", 0)?;
        let counts = ["first-line", "last-line"].map(|line| output.matches(line).count());
        ensure!(counts == [1, 1], "{output}");
    }
    let output = blixard_task(host, "run bad", 9)?;
    ensure!(output.matches("broken-line").count() == 2, "{output}");
    ensure!(output.contains("failed after 2 attempts: exited with status 3"), "{output}");
    blixard_task(host, "wait bad", 9)?;
    blixard_task(host, "wait good --run 1", 0)?;
    blixard_task(host, "wait good --run 3", 5)?;
    blixard_task(host, "run missing", 5)?;
    println!("{output}{}{}", blixard_task(host, "list", 0)?, blixard_task(host, "list bad", 0)?);
    Ok(())
}

fn cancel_ends_run(host: &Host) -> anyhow::Result<()> {
    blixard_task(host, "run long --timeout 2s", 8)?;
    blixard_task(host, "run long", 6)?;
    blixard_task(host, "cancel long", 0)?;
    let output = blixard_task(host, "wait long", 8)?;
    ensure!(output.contains("was cancelled"), "{output}");
    Ok(())
}

fn due_time_survives_leader(survivor: &Host, leading: &Host) -> anyhow::Result<()> {
    survivor.run_ok(&["blixard", "node", "cordon", leading.name()])?;
    runners::deploy(survivor, &[task("tick", "echo tick-line").with_spec(EVERY_MINUTE)])?;
    let due_ms = field(&listed(survivor, "tick")?, "nextDueMs").as_u64().context("no due time")?;
    survivor.shell(&format!("while [ $(date +%s%3N) -lt {} ]; do sleep 0.02; done", due_ms - 200))?;
    leading.kill()?;
    survivor.await_success(&format!("blixard task list tick --json | grep -q '\"dueMs\": *{due_ms}'"))?;
    blixard_task(survivor, "wait tick", 0)?;
    let task = listed(survivor, "tick")?;
    let fired = runs(&task).iter().filter(|run| field(run, "dueMs").as_u64() == Some(due_ms)).count();
    ensure!(fired == 1 && field(&task, "skipped").as_u64() == Some(0), "{task}");
    ensure!(field(&task, "nextDueMs").as_u64() > Some(due_ms), "{task}");
    println!("due at {due_ms}: {task}");
    Ok(())
}
