//! Requirements of the machine that runs test hosts: root, Debian and a few packages.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use crate::process;

/// Required programs and their Debian packages.
pub(super) const PROGRAMS: [(&str, &str); 6] = [
    ("mmdebstrap", "mmdebstrap"),
    ("systemd-nspawn", "systemd-container"),
    ("ip", "iproute2"),
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("flock", "util-linux"),
];

/// Fails with an explanation if this machine cannot run test hosts.
pub(super) fn require() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        anyhow::bail!("test hosts need namespaces and mounts; run this as root");
    }
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    if !is_debian(&release) {
        anyhow::bail!("test hosts need Debian 12 or newer, but /etc/os-release names another system");
    }
    Ok(())
}

fn is_debian(release: &str) -> bool {
    let field = |key: &str| {
        release
            .lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
            .map(|value| value.trim_matches('"'))
    };
    // Testing and sid have no VERSION_ID.
    let version = field("VERSION_ID").map_or(Some(u32::MAX), |text| text.parse().ok());
    field("ID") == Some("debian") && version.is_some_and(|version| version >= 12)
}

/// Installs the package of each program that is missing.
pub fn install_programs(programs: &[(&str, &str)], log_line: &mut dyn FnMut(&str)) -> anyhow::Result<()> {
    let mut missing: Vec<&str> =
        programs.iter().filter(|(program, _)| !is_installed(program)).map(|(_, package)| *package).collect();
    missing.dedup();
    if missing.is_empty() {
        return Ok(());
    }
    log_line(&format!("installing Debian packages: {}", missing.join(" ")));
    let install = [
        &["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "--yes", "--no-install-recommends"],
        &*missing,
    ]
    .concat();
    if process::run(&install).is_err() {
        // A fresh machine has no package lists, or old ones.
        process::run(&["apt-get", "update"]).context("cannot fetch Debian's package lists")?;
        process::run(&install).context("cannot install the packages for test hosts")?;
    }
    Ok(())
}

/// The Debian mirror that apt uses on this machine.
pub(super) fn debian_mirror() -> anyhow::Result<String> {
    // apt knows which of its sources is Debian's main archive from the release files that it has downloaded.
    let lookup = || {
        let argv = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Origin: Debian", "Label: Debian"];
        process::run(&argv).map(|uris| first_mirror(&uris))
    };
    if let Some(mirror) = lookup()? {
        return Ok(mirror);
    }
    process::run(&["apt-get", "update"]).context("cannot fetch Debian's package lists")?;
    lookup()?.context("apt has no source for Debian's main archive; add one to /etc/apt/sources.list")
}

/// Returns the machine's apt setting for expired release files as an mmdebstrap option. Snapshot mirrors and caches
/// serve old release files, which apt rejects by default.
pub(super) fn expiry_option() -> anyhow::Result<Option<String>> {
    let setting = process::run(&["apt-config", "dump", "Acquire::Check-Valid-Until"])?;
    Ok(setting.lines().next().map(|line| format!("--aptopt={line}")))
}

/// apt prints local URIs as `mirror+file:/path`, and mmdebstrap takes only an argument with `://` for a URI.
fn first_mirror(uris: &str) -> Option<String> {
    let uri = uris.lines().next()?.trim_end_matches('/');
    Some(if uri.contains("://") { uri.to_owned() } else { uri.replacen(":/", ":///", 1) })
}

fn is_installed(program: &str) -> bool {
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"]
        .iter()
        .any(|dir| Path::new(dir).join(program).exists())
}

#[cfg(test)]
mod tests {
    use super::{first_mirror, is_debian};

    #[test]
    fn mirror_is_first_uri_from_apt() {
        let mirror = |uris| first_mirror(uris).unwrap();
        assert_eq!(mirror("http://a.example/debian/\nhttp://b.example/debian/\n"), "http://a.example/debian");
        assert_eq!(mirror("mirror+file:/etc/apt/debian.list/\n"), "mirror+file:///etc/apt/debian.list");
        assert_eq!(first_mirror(""), None);
    }

    #[test]
    fn only_debian_12_or_newer_is_accepted() {
        for (release, expected) in [
            ("ID=debian\nVERSION_ID=\"12\"\n", true),
            ("ID=debian\nVERSION_ID=\"13\"\n", true),
            ("PRETTY_NAME=\"Debian GNU/Linux forky/sid\"\nID=debian\n", true),
            ("ID=debian\nVERSION_ID=\"11\"\n", false),
            ("ID=ubuntu\nID_LIKE=debian\nVERSION_ID=\"24.04\"\n", false),
            ("", false),
        ] {
            assert_eq!(is_debian(release), expected, "{release:?}");
        }
    }
}
