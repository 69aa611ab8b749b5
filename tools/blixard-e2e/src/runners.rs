//! Flakes of shell scripts that stand in for guests, for tests that need particular specs but no boot.

use std::fmt::Write as _;

use crate::host::Host;

const DIRECTORY: &str = "/root/runners";

pub(crate) const FUNCTION: &str = r#"name: build: script: spec:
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
    # As in the guest module, the keys that a guest cannot see are not part of the closure.
    spec = builtins.toJSON (removeAttrs blixard [ "replicas" "labels" "health" "update" ] // (
      if blixard ? ports
      then { ports = builtins.mapAttrs (_: port: removeAttrs port [ "domains" ]) blixard.ports; }
      else { }
    ));
  } // { inherit blixard; }"#;

/// One VM of a flake.
#[derive(Debug, Clone, Copy)]
pub struct Runner<'a> {
    pub name: &'a str,
    /// Shell commands that its build runs first.
    pub build: &'a str,
    /// The shell commands of its main process.
    pub script: &'a str,
    /// Nix attributes that override the default spec.
    pub spec: &'a str,
}

impl<'a> Runner<'a> {
    /// A VM that runs a script, and is healthy as soon as it runs.
    pub const fn new(name: &'a str, script: &'a str) -> Self {
        Self { name, build: "", script, spec: "" }
    }

    /// A VM that only sleeps, and is healthy as soon as it runs.
    pub const fn sleeper(name: &'a str) -> Self {
        Self::new(name, "exec sleep infinity")
    }

    /// A VM that only runs the guest agent, and is healthy while the agent responds.
    pub const fn agent(name: &'a str) -> Self {
        let script = "exec /usr/local/bin/blixard-guest --socket agent.sock --no-systemd";
        Self { name, build: "", script, spec: r#"agent.transport = "serial";"# }
    }

    #[must_use]
    pub const fn with_spec(self, spec: &'a str) -> Self {
        Self { spec, ..self }
    }
}

/// Spec attributes that keep a VM on one host.
pub fn pinned_to(host: &Host) -> String {
    pinned_to_name(host.name())
}

pub(crate) fn pinned_to_name(node: &str) -> String {
    format!(
        r#"placement.constraints = [ {{ label = "blixard/node"; operator = "in"; values = [ "{node}" ]; }} ];"#
    )
}

/// Writes a flake with these VMs on the host, and returns its path.
pub fn write(host: &Host, runners: &[Runner<'_>]) -> anyhow::Result<&'static str> {
    let mut flake = format!("{{ outputs = {{ self }}: let runner = {FUNCTION}; in {{\n");
    for Runner { name, build, script, spec } in runners {
        writeln!(flake, "  microvms.{name} = runner \"{name}\" ''{build}'' ''{script}'' {{ {spec} }};")?;
    }
    host.write(&format!("{DIRECTORY}/flake.nix"), flake + "}; }\n", 0o644)?;
    Ok(DIRECTORY)
}

/// Deploys these VMs, and waits until they are healthy.
pub fn deploy(caller: &Host, runners: &[Runner<'_>]) -> anyhow::Result<()> {
    caller.run_ok(&["blixard", "deploy", "--take-over", write(caller, runners)?]).map(drop)
}
