//! Flakes of shell scripts that stand in for guests, for scenarios that need particular specs but no boot.

use std::fmt::Write as _;

use crate::host::Host;
use crate::scenario::guest::Guest;

const DIRECTORY: &str = "/root/runners";

/// Spec attributes for one local volume.
pub(super) const LOCAL_VOLUME: &str = r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 1; } ];"#;
/// Spec attributes for a VM that is replaced while it may still run on a partitioned host.
pub(super) const REPLACE: &str = r#"placement.onPartition = "replace";"#;

const FUNCTION: &str = r#"name: build: script: spec:
  let
    blixard = {
      schema = 1;
      resources = { vcpus = 1; memoryMib = 16; overheadMib = 16; };
      health.activeForMs = 0;
    } // spec;
  in
  derivation {
    name = "microvm-${name}";
    system = "x86_64-linux";
    builder = "/bin/sh";
    args = [ "-euc" ''
      export PATH=/usr/bin:/bin
      ${build}
      mkdir -p $out/bin $out/share/blixard
      printf '#!/bin/sh\nexport PATH=/usr/bin:/bin\n%s\n' "$script" > $out/bin/microvm-run
      chmod 755 $out/bin/microvm-run
      printf '%s\n' "$spec" > $out/share/blixard/spec.json
    '' ];
    inherit script;
    spec = builtins.toJSON blixard;
  } // { inherit blixard; }"#;

/// One VM of a flake.
#[derive(Debug, Clone, Copy)]
pub(super) struct Runner<'a> {
    pub(super) name: &'a str,
    /// Shell commands that its build runs first.
    pub(super) build: &'a str,
    /// The shell commands of its main process.
    pub(super) script: &'a str,
    /// Nix attributes that override the default spec.
    pub(super) spec: &'a str,
}

impl<'a> Runner<'a> {
    /// A VM that only sleeps, and is healthy as soon as it runs.
    pub(super) const fn sleeper(name: &'a str) -> Self {
        Self { name, build: "", script: "exec sleep infinity", spec: "" }
    }

    pub(super) const fn with_spec(self, spec: &'a str) -> Self {
        Self { spec, ..self }
    }
}

/// Writes a flake with these VMs on the host, and returns its path.
pub(super) fn write(host: &Host, runners: &[Runner<'_>]) -> anyhow::Result<&'static str> {
    let mut flake = format!("{{ outputs = {{ self }}: let runner = {FUNCTION}; in {{\n");
    for Runner { name, build, script, spec } in runners {
        writeln!(flake, "  microvms.{name} = runner \"{name}\" ''{build}'' ''{script}'' {{ {spec} }};")?;
    }
    host.write(&format!("{DIRECTORY}/flake.nix"), flake + "}; }\n", 0o644)?;
    Ok(DIRECTORY)
}

/// Deploys these VMs, and waits until they are healthy.
pub(super) fn deploy(caller: &Host, runners: &[Runner<'_>]) -> anyhow::Result<()> {
    caller.run_ok(&["blixard", "deploy", "--take-over", write(caller, runners)?]).map(drop)
}

/// Like [`deploy`], while all of `hosts` except `target` are cordoned.
pub(super) fn deploy_on(
    caller: &Host,
    hosts: &[Host],
    target: &Host,
    runners: &[Runner<'_>],
) -> anyhow::Result<()> {
    let set_others = |verb| {
        let mut others = hosts.iter().filter(|host| host.name() != target.name());
        others.try_for_each(|host| caller.run_ok(&["blixard", "node", verb, host.name()]).map(drop))
    };
    super::await_ready(caller, target)?;
    set_others("cordon")?;
    deploy(caller, runners)?;
    set_others("uncordon")
}

/// Whether a running VM is outside the slice that is killed when its host's lease expires.
pub(super) fn is_unfenced(host: &Host, name: &'static str) -> anyhow::Result<bool> {
    let guest = Guest { host, name };
    anyhow::ensure!(guest.main_pid()?.is_some(), "{name} does not run on {}", host.name());
    Ok(guest.property("Slice")?.starts_with("blixardkeep-"))
}
