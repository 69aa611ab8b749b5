//! Installs Blixard on a test host: the three programs, a configuration and the units.
//!
//! Equivalent to what `modules/` does on NixOS.

use std::path::PathBuf;

use anyhow::Context as _;

use super::Host;
use crate::{Workspace, process};

/// Paths of the built programs.
#[derive(Debug, Clone)]
pub struct Binaries {
    pub blixardd: PathBuf,
    pub blixard: PathBuf,
    /// The lease watchdog.
    pub lease: PathBuf,
    /// The guest agent, which fixtures copy into their guests.
    pub guest: PathBuf,
    /// `blixard-bench`, which generates write load for scenarios. May not be built.
    pub writers: PathBuf,
    /// `blixard-closure-lab`. May not be built.
    pub closure_lab: PathBuf,
    /// `blixard-dev`. May not be built.
    pub dev: PathBuf,
}

impl Binaries {
    /// The debug build of `cargo build -p blixardd -p blixard-cli -p blixard-lease -p blixard-guest`.
    pub fn built(workspace: &Workspace) -> anyhow::Result<Self> {
        Self::of(workspace, "debug")
    }

    /// The release build of the same programs.
    pub fn released(workspace: &Workspace) -> anyhow::Result<Self> {
        Self::of(workspace, "release")
    }

    fn of(workspace: &Workspace, profile: &str) -> anyhow::Result<Self> {
        let built = |name: &str| {
            let path = workspace.target().join(profile).join(name);
            anyhow::ensure!(
                path.exists(),
                "{} is not built; run `cargo build -p blixardd -p blixard-cli -p blixard-lease \
                 -p blixard-guest` (with `--release` for benchmarks)",
                path.display()
            );
            Ok(path)
        };
        let dir = workspace.target().join(profile);
        Ok(Self {
            blixardd: built("blixardd")?,
            blixard: built("blixard")?,
            lease: built("blixard-lease")?,
            guest: built("blixard-guest")?,
            writers: dir.join("blixard-bench"),
            closure_lab: dir.join("blixard-closure-lab"),
            dev: dir.join("blixard-dev"),
        })
    }
}

/// The daemon's unit as the NixOS module generates it, so that scenarios run with the same hardening.
const UNIT: &str = include_str!("../../../../checks/offline/snapshots/blixardd.service");

/// Rewrites the store paths in the module's output to the paths on a test host.
pub(crate) fn with_programs_of_debian(text: &str) -> String {
    let mut here = text.replace("/run/current-system/sw/", "/usr/local/");
    for (package, dir) in [("blixard", "/usr/local"), ("iproute2", "/usr"), ("nix", "/usr")] {
        here = here.replace(&format!("/nix/store/…-{package}/"), &format!("{dir}/"));
    }
    here
}

/// The shipped units for fencing and for guest shutdown.
const UNITS: [(&str, &str); 4] = [
    ("blixard-vm@.target", include_str!("../../../../crates/blixardd/systemd/blixard-vm@.target")),
    ("blixard-lease.service", include_str!("../../../../crates/blixard-lease/systemd/blixard-lease.service")),
    ("blixard-fence.service", include_str!("../../../../crates/blixard-lease/systemd/blixard-fence.service")),
    ("blixard-drain.service", include_str!("../../../../crates/blixardd/systemd/blixard-drain.service")),
];

impl Host {
    /// Installs and starts a single-node cluster. If the daemon does not become ready, the error quotes its journal.
    pub fn install_blixard(&self, binaries: &Binaries) -> anyhow::Result<()> {
        self.install_single_node(binaries, "")
    }

    /// Like [`Self::install_blixard`], with further tables of the configuration.
    pub fn install_single_node(&self, binaries: &Binaries, settings: &str) -> anyhow::Result<()> {
        self.install_blixard_with(binaries, &format!("[node]\nname = \"{}\"\n{settings}", self.name()))
    }

    /// Installs Blixard with the given configuration and starts it.
    pub fn install_blixard_with(&self, binaries: &Binaries, config: &str) -> anyhow::Result<()> {
        self.place_blixard(binaries, config)?;
        self.run_ok(&["systemctl", "enable", "--now", "blixardd.service", "blixard-drain.service"])
            .map(drop)
            .with_context(|| {
                let journal = self.run_ok(&["journalctl", "--no-pager", "--lines=30", "--unit=blixardd"]);
                format!("blixardd failed to start:\n{}", journal.unwrap_or_default())
            })
    }

    /// Installs Blixard without starting it.
    pub fn place_blixard(&self, binaries: &Binaries, config: &str) -> anyhow::Result<()> {
        self.copy_in(&binaries.blixardd, "/usr/local/bin/blixardd", 0o755)?;
        self.copy_in(&binaries.blixard, "/usr/local/bin/blixard", 0o755)?;
        self.copy_in(&binaries.lease, "/usr/local/bin/blixard-lease", 0o755)?;
        self.place_guest_agent(binaries)?;
        for (name, unit) in UNITS {
            self.write(&format!("/etc/systemd/system/{name}"), unit, 0o644)?;
        }
        self.write("/etc/blixard/blixardd.toml", config, 0o644)?;
        self.write("/etc/systemd/system/blixardd.service", with_programs_of_debian(UNIT), 0o644)?;
        self.run_ok(&["systemctl", "daemon-reload"]).map(drop)
    }

    /// Installs the guest agent for fixtures to copy. It is stripped, because emulated guests load it slowly.
    pub fn place_guest_agent(&self, binaries: &Binaries) -> anyhow::Result<()> {
        let installed = "/usr/local/bin/blixard-guest";
        let (from, to) = (binaries.guest.display().to_string(), self.see(installed)?.display().to_string());
        process::run(&["strip", "-o", &to, &from])?;
        self.run_ok(&["chmod", "755", installed]).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns a unit's settings, independent of line order and list formatting. `X-` keys and the removal are
    /// only for NixOS activation.
    fn words(unit: &str) -> BTreeSet<(String, String, String)> {
        let mut section = "";
        let mut words = BTreeSet::new();
        for line in unit.lines().filter(|line| {
            !line.starts_with('#') && !line.starts_with("X-") && !line.ends_with("-blixard-remove")
        }) {
            let Some((key, value)) = line.split_once('=') else {
                section = line;
                continue;
            };
            for word in with_programs_of_debian(value).split_whitespace() {
                let word = match word {
                    "yes" => "true",
                    "no" => "false",
                    word => word,
                };
                words.insert((section.to_owned(), key.to_owned(), word.to_owned()));
            }
        }
        words
    }

    /// If this fails, apply the module's change to `crates/*/systemd`.
    #[test]
    fn shipped_units_match_nixos_module() {
        let workspace = Workspace::here().unwrap();
        let read = |path: String| std::fs::read_to_string(workspace.root().join(path)).unwrap();
        for (package, name) in [
            ("blixardd", "blixardd"),
            ("blixardd", "blixard-drain"),
            ("blixard-lease", "blixard-lease"),
            ("blixard-lease", "blixard-fence"),
        ] {
            let shipped = words(&read(format!("crates/{package}/systemd/{name}.service")));
            let of_module = words(&read(format!("checks/offline/snapshots/{name}.service")));
            assert_eq!(shipped, of_module, "{name}");
        }
    }
}
