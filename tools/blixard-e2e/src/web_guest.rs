//! Prepares a test host for `checks/fixtures/real-guest`, the guest with real systemd and nginx.

use crate::fixture::{self, Fixture};
use crate::host::{Binaries, Host};

/// The command that prints the response headers and the page of the guest's nginx.
pub const FETCH_PAGE: [&str; 5] = ["curl", "-fsSi", "--max-time", "60", "http://10.78.0.2/"];

/// Installs Blixard with a bridge for the guest, and returns the path of a git repository that holds its flake.
pub fn prepare(host: &Host, binaries: &Binaries) -> anyhow::Result<String> {
    host.shell(
        "ip link add br0 type bridge; ip address add 10.78.0.1/24 dev br0; ip link set br0 up; \
         chmod 666 /dev/net/tun",
    )?;
    let config = format!("[node]\nname = \"{}\"\n[host]\nbridge = \"br0\"\n", host.name());
    host.install_blixard_with(binaries, &config)?;
    let flake = fixture::prepare(host, Fixture::RealGuest)?;
    host.run_ok(&["git", "init", "--quiet", "--initial-branch=main", &flake])?;
    commit(host, &flake)?;
    Ok(flake)
}

/// Commits all files of the repository.
pub(crate) fn commit(host: &Host, flake: &str) -> anyhow::Result<()> {
    host.shell(&format!(
        "cd {flake}; git add --all; git -c user.name=test -c user.email=test@example.org commit --quiet -m web"
    ))
    .map(drop)
}
