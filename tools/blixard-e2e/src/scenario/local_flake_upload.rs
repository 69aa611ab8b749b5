//! Deploys flakes that only the caller has. The caller is in the group `blixard` but cannot write to the machine's
//! store, as if on another machine. The uploaded flake must evaluate to the same derivation as it does locally.

mod failures;
mod inputs;
mod trees;

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use crate::host::Host;
use crate::process::Output;
use crate::wait;

const LIMIT: Duration = Duration::from_mins(10);
/// The caller, her home directory, and the private store that `blixard` falls back to.
const OWNER: &str = "carol";
const HOME: &str = "/home/carol";
const STORE: &str = "/home/carol/.cache/blixard/store";
/// Directories that must be empty after a deployment.
const ROOTS: &str = "/nix/var/nix/gcroots/blixard/uploads";
const SPOOL: &str = "/var/lib/blixard/uploads";

/// A runner that sleeps and depends on `@words@`.
const RUNNER: &str = r#"derivation {
        name = "microvm-@name@";
        system = "x86_64-linux";
        builder = "/bin/sh";
        args = [ "-euc" ''
          export PATH=/usr/bin:/bin
          mkdir -p $out/bin
          @check@
          printf '#!/bin/sh\nexec sleep infinity\n' > $out/bin/microvm-run
          chmod +x $out/bin/microvm-run
        '' ];
        words = @words@;
      } // { blixard = {
        schema = 1; kvm = "unused"; health.activeForMs = 0;
        resources = { vcpus = 1; memoryMib = 16; overheadMib = 16; };
      }; }"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    host.shell(&format!("useradd --create-home --groups blixard {OWNER}"))?;
    let mut wrong = Vec::new();
    let cases = trees::CASES.iter().chain(inputs::CASES).chain(failures::CASES);
    for (name, case) in cases {
        let (outcome, took) = wait::timed(|| case(host).and_then(|()| await_no_uploads(host)));
        println!("{name}: {:.1} s", took.as_secs_f64());
        if let Err(error) = outcome {
            wrong.push(format!("{name}: {error:#}"));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    Ok(())
}

type Case = (&'static str, fn(&Host) -> anyhow::Result<()>);

fn runner(name: &str, check: &str, words: &str) -> String {
    RUNNER.replace("@name@", name).replace("@check@", check).replace("@words@", words)
}

/// A flake whose only VM is a [`runner`].
fn single_vm_flake(name: &str, check: &str, words: &str) -> String {
    format!("{{ outputs = {{ self }}: {{ microvms.{name} = {}; }}; }}", runner(name, check, words))
}

/// Runs a script in the owner's login shell.
fn owner(host: &Host, script: &str) -> anyhow::Result<Output> {
    let script = format!(
        "export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=protocol.file.allow GIT_CONFIG_VALUE_0=always; {script}"
    );
    host.run_within(LIMIT, &["runuser", "--login", OWNER, "--command", &script], &[])
}

fn owner_ok(host: &Host, script: &str) -> anyhow::Result<String> {
    owner(host, &format!("set -eu; {script}"))?.ok().with_context(|| script.to_owned())
}

/// Deploys as the owner and returns the output.
fn deploy(host: &Host, flake: &str) -> anyhow::Result<String> {
    owner_ok(host, &format!("blixard deploy {flake} 2>&1"))
}

/// Starts a command as the owner in the background.
fn begin(host: &Host, command: &str) -> anyhow::Result<()> {
    let script = format!(
        "rm -f /tmp/deploy.log; (runuser --login {OWNER} --command '{command}' </dev/null >/tmp/deploy.log 2>&1; \
         echo exit $? >> /tmp/deploy.log) >/dev/null 2>&1 &"
    );
    host.shell(&script).map(drop)
}

fn deploy_log(host: &Host) -> anyhow::Result<String> {
    host.shell("cat /tmp/deploy.log 2>/dev/null || true")
}

/// Waits for the background command and returns its output.
fn ended(host: &Host) -> anyhow::Result<String> {
    wait::for_text("exit ", LIMIT, || deploy_log(host))
}

/// Checks that the deployed derivation equals the owner's local evaluation.
fn check_matches_local_evaluation(host: &Host, flake: &str, vm: &str) -> anyhow::Result<()> {
    let evaluate =
        format!("nix eval --store {STORE} --no-write-lock-file --raw '{flake}#microvms.{vm}.drvPath'");
    let local = owner_ok(host, &format!("{evaluate} 2>/dev/null"))?;
    let shown = host.run_ok(&["blixard", "vm", "show", vm, "-o", "json"])?;
    ensure!(
        local.contains(".drv") && shown.contains(&local),
        "the local evaluation gives {local}, but the VM is\n{shown}"
    );
    Ok(())
}

/// Waits until no upload root or spooled file remains.
fn await_no_uploads(host: &Host) -> anyhow::Result<()> {
    host.await_no_output(LIMIT, &format!("find {ROOTS} {SPOOL} -mindepth 1 2>/dev/null || true"))
}
