//! Prepares a test host for `checks/fixtures/real-guest`, the guest with real systemd and nginx.

use crate::fixture::{self, Fixture};
use crate::host::{Binaries, Host};

/// The command that prints the response headers and the page of the guest's nginx.
///
/// It retries, because the host opens the published port only after the guest has become healthy.
pub const FETCH_PAGE: [&str; 8] =
    ["curl", "-fsSi", "--max-time", "60", "--retry", "3", "--retry-connrefused", "localhost:8080"];

/// Installs Blixard, and returns the path of a git repository that holds the guest's flake.
pub fn prepare(host: &Host, binaries: &Binaries) -> anyhow::Result<String> {
    host.install_blixard(binaries)?;
    let flake = fixture::prepare(host, Fixture::RealGuest)?;
    host.run_ok(&["git", "init", "--quiet", "--initial-branch=main", &flake])?;
    commit(host, &flake)?;
    Ok(flake)
}

/// The root account's SSH key on the host, after [`start_sshd`].
const SSH_KEY: &str = "/root/.ssh/id_ed25519";

/// Key logins only, without PAM sessions or name lookups, which would only slow a login down.
const SSHD_CONFIG: &str = "\
HostKey /etc/ssh/ssh_host_ed25519_key
PasswordAuthentication no
KbdInteractiveAuthentication no
UsePAM no
UseDNS no
Subsystem sftp internal-sftp
";

/// Starts `sshd` in the running guest `web`, and lets root on `host` log in with a new Ed25519 key.
///
/// The guest's host key is trusted for the alias that `vm ssh` uses.
pub fn start_sshd(host: &Host) -> anyhow::Result<()> {
    host.write("/root/sshd_config", SSHD_CONFIG, 0o644)?;
    host.shell(&format!(
        r#"install -d -m 700 /root/.ssh
        ssh-keygen -q -t ed25519 -N '' -f {SSH_KEY}
        blixard vm cp /root/sshd_config web:/run/sshd_config
        key=$(blixard vm exec web -- sh -euc '
            mkdir -p /root/.ssh
            cat > /root/.ssh/authorized_keys
            systemd-run --quiet --unit=test-sshd -p Type=notify -p RuntimeDirectory=sshd \
                /usr/sbin/sshd -D -f /run/sshd_config
            cat /etc/ssh/ssh_host_ed25519_key.pub' < {SSH_KEY}.pub)
        echo "web.default.blixard $key" > /root/.ssh/known_hosts"#
    ))
    .map(drop)
}

/// Commits all files of the repository.
pub(crate) fn commit(host: &Host, flake: &str) -> anyhow::Result<()> {
    host.shell(&format!(
        "cd {flake}; git add --all; git -c user.name=test -c user.email=test@example.org commit --quiet -m web"
    ))
    .map(drop)
}
