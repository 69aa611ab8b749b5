//! An unchanged deployment evaluates, builds and restarts nothing, and creates no generation.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Context;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::wait::{self, Seen};

const SETTLE_LIMIT: std::time::Duration = std::time::Duration::from_mins(2);
const VMS: u32 = 3;
const CALLS: &str = "/var/log/nix-calls";
/// A sandboxed Nix cannot write to files, but can write to a FIFO.
const PIPE: &str = "/run/nix-calls";
const ROOTS: &str = "/nix/var/nix/gcroots/blixard";

/// Returns a wrapper script that records its first argument and the last line of all, which fit into one atomic write.
/// It leaves out the builder's background checks.
fn recording(program: &str) -> String {
    let record = format!("echo \"{program} $1 $(echo \"$*\" | tail -n 1)\" >>{PIPE}");
    format!("#!/bin/sh\nchrt -p $$ | grep -q IDLE || {record}\nexec {program} \"$@\"\n")
}

/// A VM's generations, and the values that a restart would change.
#[derive(Debug, PartialEq, Eq, Clone)]
struct Running {
    generations: Vec<u64>,
    epoch: u64,
    invocation: String,
    main_pid: String,
}

type Vms = BTreeMap<String, Running>;

/// A deployment's output and the Nix commands that it ran.
struct Deployed {
    printed: String,
    calls: Vec<String>,
}

impl Deployed {
    fn call_count(&self, program_and_verb: &str) -> usize {
        self.calls.iter().filter(|call| call.starts_with(program_and_verb)).count()
    }

    /// The number of times that Nix evaluated a VM.
    fn evaluations(&self) -> u32 {
        let batches = self.calls.iter().filter(|call| call.contains("describe = true"));
        batches.flat_map(|batch| batch.matches("name = \"sleeper-")).map(|_| 1).sum()
    }

    /// Checks that the only Nix command was a validity query.
    fn cost_nothing(&self) -> anyhow::Result<()> {
        let costly = |call: &&String| !call.starts_with("nix-store --check-validity");
        let costly: Vec<&String> = self.calls.iter().filter(costly).collect();
        ensure!(costly.is_empty(), "Nix was run: {costly:#?}\ndeployment output:\n{}", self.printed);
        ensure!(!self.printed.contains("evaluating"), "the flake was evaluated:\n{}", self.printed);
        Ok(())
    }

    fn reports_unchanged(&self, vms: &Vms) -> anyhow::Result<()> {
        for (vm, running) in vms {
            let newest = running.generations.last().context("the VM has no generation")?;
            let line = format!("VM {vm}: unchanged (generation {newest})");
            ensure!(self.printed.contains(&line), "the output lacks {line:?}:\n{}", self.printed);
        }
        Ok(())
    }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.write("/usr/local/bin/recorded-nix", recording("nix"), 0o755)?;
    host.write("/usr/local/bin/recorded-nix-store", recording("nix-store"), 0o755)?;
    host.write(CALLS, "", 0o666)?;
    host.run_ok(&["mkfifo", "--mode=666", PIPE])?;
    // Also opened for writing, so that `cat` sees no EOF between writers.
    let keep = format!("exec cat 0<>{PIPE} >>{CALLS}");
    host.run_ok(&["systemd-run", "--unit=nix-calls", "sh", "-c", &keep])?;
    let nix = "[nix]\ncommand = \"/usr/local/bin/recorded-nix\"\n\
               store_command = \"/usr/local/bin/recorded-nix-store\"\n";
    host.install_single_node(&context.binaries()?, nix)?;

    let flake = &fixture::prepare(host, Fixture::Sleepers(VMS))?;
    let first = deploy(host, flake)?;
    ensure!(first.evaluations() == VMS, "expected one evaluation of each VM: {:#?}", first.calls);
    let vms = running(host)?;
    ensure!(vms.len() == VMS as usize, "{vms:?}");
    ensure!(vms.values().all(|vm| vm.generations == [1]), "{vms:?}");

    unchanged(host, flake, &vms).context("immediately afterwards")?;
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    unchanged(host, flake, &vms).context("after a restart of the daemon")?;
    host.run_ok(&["nix-collect-garbage", "--option", "keep-derivations", "false"])?;
    unchanged(host, flake, &vms).context("after the derivations were garbage-collected")?;

    ensure!(!plan_queries_runners(host, flake)?, "a plan asked Nix about runners that have a GC root");
    lost_roots_are_recreated(host, flake, &vms)?;

    let vms = one_guest_changes(host, flake, &vms)?;
    unrelated_file_changes(host, flake, &vms)?;
    everything_has_been_collected(host, flake)?;
    derivations_are_collected_before_their_build(host, flake)?;
    reused_evaluation_repeats_its_warning(host)
}

fn reused_evaluation_repeats_its_warning(host: &Host) -> anyhow::Result<()> {
    let warns =
        Runner::sleeper("sleeper-warns").with_spec(r#"labels = builtins.warn "data is in memory" { };"#);
    let flake = runners::write(host, &[warns])?;
    for evaluations in [1, 0] {
        let deployed = deploy(host, flake)?;
        ensure!(deployed.printed.contains("warning: data is in memory"), "{}", deployed.printed);
        ensure!(deployed.evaluations() == evaluations, "{:#?}", deployed.calls);
    }
    host.shell(&format!("blixard plan {flake} 2>&1 | grep 'warning: data is in memory'")).map(drop)
}

fn plan_queries_runners(host: &Host, flake: &str) -> anyhow::Result<bool> {
    calls(host)?;
    host.run_ok(&["blixard", "plan", flake])?;
    Ok(calls(host)?.lines().any(|call| call.contains("--check-validity") && call.contains("sleeper-1")))
}

/// If the builder's roots are deleted, a deployment recreates them without a new generation.
fn lost_roots_are_recreated(host: &Host, flake: &str, vms: &Vms) -> anyhow::Result<()> {
    let roots = || host.look(&format!("find {ROOTS}/builds -type l | sort"));
    let before = roots()?;
    ensure!(before.lines().count() == vms.len(), "expected one root per VM: {before}");
    host.shell(&format!("find {ROOTS}/builds -type l -delete"))?;
    ensure!(plan_queries_runners(host, flake)?, "a plan trusted runners that have no GC root");
    deploy(host, flake)?.reports_unchanged(vms)?;
    wait::until("the roots to be restored", SETTLE_LIMIT, || {
        let after = roots()?;
        Ok(if after == before { Seen::Done(()) } else { Seen::Instead(after) })
    })?;
    same(vms, &running(host)?).context("after roots were lost")
}

/// Checks that a deployment does no work and changes nothing.
fn unchanged(host: &Host, flake: &str, vms: &Vms) -> anyhow::Result<()> {
    host.await_success(&crate::evaluation_is_checked(flake))?;
    let again = deploy(host, flake)?;
    again.cost_nothing()?;
    again.reports_unchanged(vms)?;
    same(vms, &running(host)?)
}

fn one_guest_changes(host: &Host, flake: &str, before: &Vms) -> anyhow::Result<Vms> {
    host.write(&format!("{flake}/changed.nix"), "[ 2 ]\n", 0o644)?;
    dry_run_changes_nothing(host, flake, before)?;
    let changed = deploy(host, flake)?;
    ensure!(changed.evaluations() == 0, "the dry run's evaluation was repeated: {:#?}", changed.calls);
    let after = running(host)?;
    let (name, others) = ("default/sleeper-2", |vms: &Vms| {
        vms.iter().filter(|(vm, _)| *vm != "default/sleeper-2").map(|(k, v)| (k.clone(), v.clone())).collect()
    });
    let (others_before, others_after): (Vms, Vms) = (others(before), others(&after));
    same(&others_before, &others_after).context("checking the unchanged VMs")?;
    let vm = after.get(name).context("the changed VM is missing")?;
    ensure!(vm.generations == [1, 2], "expected one new generation: {vm:?}");
    ensure!(
        Some(&vm.invocation) != before.get(name).map(|vm| &vm.invocation),
        "the changed VM was not restarted"
    );
    unchanged(host, flake, &after).context("after a change")?;
    Ok(after)
}

fn dry_run_changes_nothing(host: &Host, flake: &str, vms: &Vms) -> anyhow::Result<()> {
    let revision = |host: &Host| anyhow::Ok(host.json("vm list")?.get("revision").cloned());
    let before = revision(host)?;
    calls(host)?;
    let plan = host.run_ok(&["blixard", "deploy", "--dry-run", flake])?;
    for line in [
        "default/sleeper-1: unchanged, generation 1, stays on ",
        "default/sleeper-2: changed, generation 1 -> 2, to be built, restarts on ",
    ] {
        ensure!(plan.contains(line), "the plan lacks {line:?}:\n{plan}");
    }
    let calls = calls(host)?;
    ensure!(!calls.contains("nix build"), "a dry run started a build: {calls}");
    let gone = host.run_ok(&["blixard", "vm", "delete", "--dry-run", "sleeper-2"])?;
    ensure!(gone.contains("would be stopped on ") && gone.contains("generations: 1"), "{gone}");
    ensure!(revision(host)? == before, "a dry run changed the revision");
    same(vms, &running(host)?).context("after dry runs")
}

/// A source with a new file must be evaluated, but the result is the same.
fn unrelated_file_changes(host: &Host, flake: &str, vms: &Vms) -> anyhow::Result<()> {
    host.write(&format!("{flake}/notes.txt"), "not an input of any VM\n", 0o644)?;
    let touched = deploy(host, flake)?;
    ensure!(touched.evaluations() == VMS, "{:#?}", touched.calls);
    ensure!(touched.call_count("nix build") == 0, "expected no build: {:#?}", touched.calls);
    touched.reports_unchanged(vms)?;
    same(vms, &running(host)?).context("after a change of an unrelated file")?;
    unchanged(host, flake, vms).context("checking that the new source is cached")
}

/// A cached evaluation whose paths have all been collected is repeated.
fn everything_has_been_collected(host: &Host, flake: &str) -> anyhow::Result<()> {
    for vm in running(host)?.keys() {
        host.run_ok(&["blixard", "vm", "delete", vm])?;
    }
    host.await_no_output(SETTLE_LIMIT, &format!("if [ -d {ROOTS} ]; then find {ROOTS} -type l; fi"))?;
    host.run_ok(&["nix-collect-garbage"])?;
    let again = deploy(host, flake)?;
    ensure!(
        again.evaluations() == VMS,
        "expected one evaluation to recreate the derivations: {:#?}",
        again.calls
    );
    ensure!(running(host)?.len() == VMS as usize, "not all VMs are running");
    Ok(())
}

/// Garbage collection runs at the worst moment: after the evaluation, when the daemon first queries the runners.
fn derivations_are_collected_before_their_build(host: &Host, flake: &str) -> anyhow::Result<()> {
    let collects = "case \"$*\" in *-microvm-*) mkdir /run/blixard/collected && nix-store --gc ;; esac >/dev/null 2>&1\nexec";
    replace_wrapper(host, "nix-store", collects)?;
    // A background check evaluates the VM too, and would recreate its derivation before the deployment does.
    replace_wrapper(host, "nix", "chrt -p $$ | grep -q IDLE && exec sleep infinity\nexec")?;
    host.write(&format!("{flake}/changed.nix"), "[ 2 3 ]\n", 0o644)?;
    let changed = deploy(host, flake).context("with garbage collection between evaluation and build")?;
    ensure!(changed.evaluations() > VMS, "expected a second evaluation: {:#?}", changed.calls);
    let after = running(host)?;
    ensure!(after.get("default/sleeper-3").is_some_and(|vm| vm.generations.len() == 2), "{after:?}");
    replace_wrapper(host, "nix", "exec")
}

/// Replaces the wrapper of `program` atomically. `launch` takes the place of its `exec`.
fn replace_wrapper(host: &Host, program: &str, launch: &str) -> anyhow::Result<()> {
    host.write("/usr/local/bin/next-wrapper", recording(program).replace("exec", launch), 0o755)?;
    host.run_ok(&["mv", "/usr/local/bin/next-wrapper", &format!("/usr/local/bin/recorded-{program}")])
        .map(drop)
}

fn deploy(host: &Host, flake: &str) -> anyhow::Result<Deployed> {
    calls(host)?;
    let output = host.run(&["blixard", "deploy", flake])?;
    ensure!(output.status.success(), output.unexpected("failed"));
    let calls = calls(host)?.lines().map(str::to_owned).collect();
    Ok(Deployed { printed: output.stderr, calls })
}

/// Returns the Nix calls since the last check. A marker sent through the FIFO shows that all earlier calls are
/// recorded.
fn calls(host: &Host) -> anyhow::Result<String> {
    host.shell(&format!("echo END >>{PIPE}"))?;
    let calls = wait::for_text("END\n", SETTLE_LIMIT, || host.run_ok(&["cat", CALLS]))?.replace("END\n", "");
    host.run_ok(&["truncate", "--size=0", CALLS])?;
    Ok(calls)
}

fn running(host: &Host) -> anyhow::Result<Vms> {
    let list = host.json("vm list")?;
    let vms = list.get("vms").and_then(Value::as_array).context("`vm list` has no key `vms`")?;
    vms.iter().map(|vm| one(host, vm)).collect()
}

fn one(host: &Host, vm: &Value) -> anyhow::Result<(String, Running)> {
    let text = |key: &str| vm.get(key).and_then(Value::as_str).with_context(|| format!("no {key} in {vm}"));
    let name = text("vm")?;
    ensure!(text("status")? == "healthy", "{name} is {}", text("status")?);
    let numbers = vm.get("generations").and_then(Value::as_array).context("the VM has no generations")?;
    let number = |generation: &Value| generation.get("number").and_then(Value::as_u64);
    let generations = numbers.iter().filter_map(number).collect();
    let epoch = vm.get("epoch").and_then(Value::as_u64).context("the VM has no epoch")?;
    let unit = format!(r"blixard-vm-{}-run.service", name.replace('-', r"\x2d").replace('/', "-"));
    let show = |property: &str| {
        let property = format!("--property={property}");
        anyhow::Ok(host.run_ok(&["systemctl", "show", "--value", &property, &unit])?.trim().to_owned())
    };
    let (invocation, main_pid) = (show("InvocationID")?, show("MainPID")?);
    ensure!(main_pid != "0" && !invocation.is_empty(), "{unit} is not running");
    Ok((name.to_owned(), Running { generations, epoch, invocation, main_pid }))
}

fn same(before: &Vms, after: &Vms) -> anyhow::Result<()> {
    ensure!(before == after, "a VM was restarted or changed\nbefore: {before:#?}\nafter: {after:#?}");
    Ok(())
}
