//! A user's own application: `nix run .#dev` and `mkTest`. `checks/harness/app` has the systems.

use anyhow::{Context as _, ensure};

use super::{Context, nixos_tests};
use crate::emulated::{EmulatedHost, LOAD_KVM};
use crate::host::Host;
use crate::steps;

/// Each variant of the template, with the words of its failure.
const MISTAKES: [(&str, &str); 2] =
    [("loopback", "port 8000 does not answer"), ("crashLoop", "worker.service")];

impl Context {
    /// A NixOS machine with an installed node and the user `alice`, whose steps are in /root/steps.sh.
    pub fn laptop(&mut self) -> anyhow::Result<Host> {
        let systems = self.build_nixos(&["dev"])?;
        let host = self.nixos_host(&systems, "dev.laptop")?.clone();
        steps::run(&host, "checks/harness/app", "prepare")?;
        Ok(host)
    }
}

fn run_steps(context: &mut Context, names: &[&str]) -> anyhow::Result<()> {
    let host = context.laptop()?;
    names.iter().try_for_each(|name| steps::run(&host, "checks/harness/app", name))
}

pub(crate) fn dev(context: &mut Context) -> anyhow::Result<()> {
    run_steps(context, &["from_template", "sandbox", "readme"])
}

pub(crate) fn dev_isolation(context: &mut Context) -> anyhow::Result<()> {
    run_steps(context, &["isolation"])
}

pub(crate) fn dev_kvm(context: &mut Context) -> anyhow::Result<()> {
    let systems = context.build_nixos(&["devKvm"])?;
    let binaries = context.binaries()?;
    context.image = context.image.with_user_sessions()?;
    let [client, emulator] = &context.hosts()?;
    systems.copy_closure("devKvm.closure", emulator, "/var/lib/dev-kvm/links")?;
    emulator.copy_in(&systems.file("devKvm.paths")?, "/var/lib/dev-kvm/paths", 0o644)?;
    emulator.copy_in(&binaries.blixard, "/usr/local/bin/blixard", 0o755)?;
    emulator.copy_in(&binaries.dev, "/usr/local/bin/blixard-dev", 0o755)?;
    steps::run(emulator, "checks/fixtures/dev-kvm", "prepare")?;

    let machine = EmulatedHost::install(emulator, client)?;
    machine.power_on("")?;
    machine.await_success("cp /var/lib/dev-kvm/*.sh /root")?;
    let run = || {
        machine.shell(&format!("{LOAD_KVM}; bash /root/steps.sh start"))?;
        let end = machine.await_success("bash /root/steps.sh has_settled")?;
        ensure!(end.contains("watching the flake"), "the deployment has failed");
        machine.await_success("bash /root/steps.sh has_booted")?;
        machine.shell("bash /root/steps.sh uses_kvm").map(drop)
    };
    run().with_context(|| machine.shell("cat /root/dev.log").unwrap_or_else(|_| machine.console()))
}

pub(crate) fn user_test(context: &mut Context) -> anyhow::Result<()> {
    let systems = context.build_nixos(&["userTest"])?;
    let refusal = std::fs::read_to_string(systems.file("userTest.neverStarts")?)?;
    ensure!(refusal == "refused", "a service that never starts was {refusal}");
    let script = systems.file("userTest.script")?;
    let mut run = |variant: &str| {
        let hosts = context.nixos_cluster(&systems, &[&format!("userTest.{variant}")])?.hosts();
        let result = nixos_tests::run_script(&script, hosts, &["machine"]);
        context.end_clusters().map(|()| result)
    };
    run("template")?.context("the template's test")?;
    for (variant, expected) in MISTAKES {
        let error =
            run(variant)?.err().with_context(|| format!("the test passes with the mistake {variant}"))?;
        let text = format!("{error:#}");
        let assertion = text.rsplit_once("AssertionError").map_or("", |(_, message)| message);
        ensure!(assertion.contains(expected), "the mistake {variant} fails for another reason: {text}");
    }
    Ok(())
}
