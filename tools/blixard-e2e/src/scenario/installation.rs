//! Scenarios for the ways of installing Blixard and Nix.

pub(super) mod installed_package;
pub(super) mod nix_from_installer;
pub(super) mod upgrade_held;

use crate::host::Host;

/// Where Nix's own installer puts its programs.
const PROFILE: &str = "/nix/var/nix/profiles/default/bin";

/// Moves Debian's Nix to [`PROFILE`], out of the PATH of units.
fn move_nix_to_profile(host: &Host) -> anyhow::Result<()> {
    let unit = format!("[Service]\nExecStart=\nExecStart=@{PROFILE}/nix-daemon nix-daemon --daemon\n");
    host.write("/etc/systemd/system/nix-daemon.service.d/profile.conf", unit, 0o644)?;
    host.shell(&format!(
        "mkdir -p {PROFILE}; mv /usr/bin/nix /usr/bin/nix-* {PROFILE}/
         systemctl daemon-reload; systemctl try-restart nix-daemon.service"
    ))
    .map(drop)
}

/// Deploys as a user whose shell has [`PROFILE`] in its PATH.
fn deploy_with_profile(host: &Host, flake: &str) -> anyhow::Result<()> {
    host.shell(&format!("PATH=$PATH:{PROFILE} blixard deploy {flake}")).map(drop)
}
