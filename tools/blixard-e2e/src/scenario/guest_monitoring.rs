//! The journals and the figures of two guests with real systemd, one of which is the manual's log store.

use anyhow::{Context as _, ensure};

use super::Context;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::process;

const STORE: &str = "/var/log/journal/remote";
const METRICS: &str = "127.0.0.1:9440";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node_with(&format!("[metrics]\nlisten = \"{METRICS}\"\nvm_labels = [\"team\"]\n"))?;
    let flake = fixture::prepare(host, Fixture::RealGuest)?;
    copy_journal_programs(host, &format!("{flake}/programs"))?;
    host.shell(&format!("cd {flake}; mv log-store.nix flake.nix; blixard deploy"))?;

    journals_are_filtered_and_merged(host)?;
    host.await_success(&format!(
        "blixard vm exec -n logs -- journalctl --directory {STORE} _HOSTNAME=web --grep marker | grep 'marker 3'"
    ))?;
    // A new daemon learns the volumes from the running unit.
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    figures_match_the_guest(host)
}

/// Copies Debian's programs with their libraries, because the guests' root file system has neither.
fn copy_journal_programs(host: &Host, directory: &str) -> anyhow::Result<()> {
    const SCRIPT: &str = r#"cd "$1"; mkdir programs
        apt-get download systemd-journal-remote
        for library in $(apt-cache depends systemd-journal-remote | sed -n 's/.*Depends: lib/lib/p' | grep -v '^libc6$'); do
            # The mirror may lack the version that is installed.
            apt-get download "$library" || dpkg --status "$library"
        done
        for package in *.deb; do dpkg-deb -x "$package" root; done
        find root -type f \( -name systemd-journal-remote -o -name systemd-journal-upload \) -perm -100 -exec cp {} programs \;
        libraries=$PWD/root/usr/lib/x86_64-linux-gnu
        cp $(LD_LIBRARY_PATH=$libraries:$libraries/systemd ldd programs/* | grep -o '/[^ ]*\.so[^ ]*' | sort -u) programs"#;
    let unpacked = tempfile::tempdir()?;
    process::run(&["sh", "-euc", SCRIPT, "download", &unpacked.path().display().to_string()])
        .context("cannot download Debian's systemd-journal-remote; run `apt-get update`")?;
    for file in std::fs::read_dir(unpacked.path().join("programs"))? {
        let file = file?;
        host.copy_in(&file.path(), &format!("{directory}/{}", file.file_name().to_string_lossy()), 0o755)?;
    }
    Ok(())
}

fn journals_are_filtered_and_merged(host: &Host) -> anyhow::Result<()> {
    host.await_success("blixard logs web --journal | grep '^kernel: Linux version'")?;
    host.await_success("blixard logs web --unit 'ngi*' | grep Started")?;
    // The pauses exceed the difference between the guests' clocks.
    for (vm, priority, number) in
        [("web", "err", 1), ("logs", "warning", 2), ("web", "err", 3), ("web", "info", 4)]
    {
        host.shell(&format!(
            "blixard vm exec -n {vm} -- logger -t test -p {priority} marker {number}; sleep 4"
        ))?;
    }
    host.await_success("blixard logs web --journal | grep 'marker 4'")?;
    let expected =
        "default/web | test: marker 1\ndefault/logs | test: marker 2\ndefault/web | test: marker 3\n";
    let merged = host.shell("blixard logs -l team=ops --priority warning | grep marker")?;
    ensure!(merged == expected, "{merged}");
    host.shell("systemd-run -p StandardOutput=file:/root/followed blixard logs -l team=ops --priority warning --follow")?;
    host.await_success("grep 'marker 3' /root/followed")?;
    host.shell("blixard vm exec -n logs -- logger -t test -p crit marker 5")?;
    host.await_success("grep 'default/logs | test: marker 5' /root/followed").map(drop)
}

fn figures_match_the_guest(host: &Host) -> anyhow::Result<()> {
    host.await_success(&format!("blixard vm exec -n logs -- fallocate --length 70M {STORE}/filler"))?;
    host.await_success(&format!(
        r#"full=$(blixard vm exec -n logs -- df --output=pcent {STORE} | tail -n 1 | tr -d ' ')
        test "${{full%\%}}" -gt 60
        blixard volume list | grep logs:journals | grep " $full "
        blixard top | grep default/logs | grep " $full ""#
    ))?;
    let metrics = host.run_ok(&["curl", "-fsS", &format!("{METRICS}/metrics")])?;
    let value = |name: &str, label: &str| -> anyhow::Result<f64> {
        let mut lines =
            metrics.lines().filter(|line| line.starts_with(name) && line.contains(r#"vm="logs""#));
        let value =
            lines.find(|line| line.contains(label)).and_then(|line| line.rsplit(' ').next()?.parse().ok());
        value.with_context(|| format!("no {name} with {label}:\n{metrics}"))
    };
    ensure!(value("blixard_vm_volume_used_bytes", r#"volume="journals""#)? >= f64::from(70 << 20));
    ensure!(value("blixard_vm_volume_available_bytes", r#"volume="journals""#)? < f64::from(58 << 20));
    ensure!(value("blixard_vm_guest_memory_used_bytes", "")? < value("blixard_vm_memory_bytes", "")?);
    value("blixard_vm_labels", r#"label_team="ops""#).map(drop)
}
