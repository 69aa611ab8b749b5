//! Files come back from the copies of an ext4 file system that a guest has mounted.

use anyhow::ensure;
use serde_json::json;

use super::expect_failure;
use crate::browser::Browser;
use crate::host::Host;
use crate::ledger::{self, Ledger};
use crate::scenario::Context;

/// The many commits wrap the journal, and the last file is only there.
const WRITE: &str = r#"mkdir -p /srv/private/app/many; ln -s private/app /srv/app; cd /srv/app
for n in $(seq 400); do echo $n >many/$n; [ $((n % 2)) = 0 ] || sync; done
mkdir gone; echo >gone/file; sync; rm -r gone; sync
dd if=/dev/urandom of=large bs=1M count=3; dd if=/dev/urandom of=sparse bs=4k seek=900 count=1
echo odd >"$(printf 'a b\033[31m')"; echo old >note; chmod 640 note; sync"#;
const SUM: &str = "find . -type f -exec md5sum {} + | cut -c -32 | sort | md5sum";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    Browser::install()?;
    let screenshots = context.workspace.target().join("e2e/dashboard");
    let host = &context.node()?;
    let first = json!({ "name": "first", "image": "first.img", "sizeMib": 64, "fsType": "ext4", "mountPoint": "/srv" });
    let second = json!({ "name": "second", "image": "second.img", "sizeMib": 16 });
    // The directory `/record` keeps the guest from writing its records.
    let settings = json!({
        "onStart": format!("{}; mkdir /record /srv; mount -t ext4 /dev/vda /srv", ledger::WITH_SHELL),
        "spec": { "backup": { "to": "main", "schedule": null }, "volumes": [first, second] },
        "cluster": { "backupRepositories": { "default": { "main": { "url": "/srv/backups", "secret": "restic" } } } },
    });
    let (ledger, flake) = (Ledger::on(host), ledger::write(host, &settings)?);
    host.shell(&format!(
        "echo password | blixard secret set restic; blixard cluster apply {flake}; blixard deploy {flake}; blixard backup create ledger"
    ))?;
    ledger.run(WRITE)?;
    let sum = ledger.run(&format!("cd /srv/app; {SUM}"))?;
    host.shell("blixard backup create ledger; blixard snapshot create ledger early")?;
    let id = host.shell("blixard backup list ledger -q | tail -n 1")?;
    let id = id.trim();
    ledger.run("echo new >/srv/app/note; rm /srv/app/large; sync")?;
    host.shell("blixard backup create ledger")?;
    for (kind, name) in [("backup", id), ("snapshot", "early")] {
        let copied = host.shell(&format!(
            "cd /root; blixard {kind} cp ledger {name} /srv/app {kind} >&2; cd {kind}; {SUM}"
        ))?;
        ensure!(copied == sum, "the files of the {kind} differ");
        let listed = host.shell(&format!("blixard {kind} files ledger {name} first:/app"))?;
        ensure!(
            listed.contains("0640") && listed.contains("3.0 MiB") && !listed.contains('\x1b'),
            "{listed}"
        );
    }
    host.shell(
        "blixard backup files ledger | grep /srv; blixard backup cp ledger /srv/app/note - | grep -x new",
    )?;
    expect_failure(host, "backup cp ledger /srv/app/note /root/backup", 6, "exists")?;
    expect_failure(host, "backup cp ledger /srv/app/large /root", 6, "does not exist")?;
    expect_failure(host, "snapshot files ledger early /etc", 5, "is not on a volume")?;
    expect_failure(host, "snapshot files ledger early second:/", 6, "has no ext4")?;
    host.shell("blixard backup cp ledger /srv/app/sparse - | head -c 1 || true")?;
    super::await_tidy(ledger)?;
    std::fs::create_dir_all(&screenshots)?;
    in_dashboard(host, id, &screenshots)?;
    ledger.run("grep -x old /srv/app/note").map(drop)
}

fn in_dashboard(host: &Host, id: &str, screenshots: &std::path::Path) -> anyhow::Result<()> {
    let browser = Browser::start(host)?;
    host.shell("systemd-run --quiet --unit=ui --property=StandardOutput=file:/run/link blixard ui")?;
    browser.open(host.await_success("grep ^http /run/link")?.trim())?;
    browser.click("a[href='vms/default/ledger']")?;
    for (tab, verb, name, text) in [
        ("data", "snapshot", "", "snapshot create"),
        ("backups", "verify", id, "backup verify"),
        ("data", "restore-snapshot", "early", "are undone"),
        ("backups", "restore-backup", id, "are undone"),
    ] {
        browser.click(&format!(".tabs a[href='vms/default/ledger/{tab}']"))?;
        browser.await_true(&format!("location.pathname.endsWith('{tab}')"))?;
        browser.screenshot(&screenshots.join(format!("vm-{tab}.png")))?;
        browser.click(&format!(
            "a[href^='actions/{verb}/default/ledger{}{name}']",
            if name.is_empty() { "" } else { "/" }
        ))?;
        browser.await_text("dialog[open]", text)?;
        browser.screenshot(&screenshots.join(format!("{verb}.png")))?;
        let next = host.shell("blixard operation list -q | wc -l")?.trim().parse::<u32>()? + 1;
        browser.click("dialog .primary")?;
        host.await_success(&format!(
            "blixard operation wait {next} && blixard vm list | grep '^default/ledger .*healthy'"
        ))?;
    }
    let errors = browser.errors()?;
    ensure!(errors.is_empty(), "{errors:?}");
    Ok(())
}
