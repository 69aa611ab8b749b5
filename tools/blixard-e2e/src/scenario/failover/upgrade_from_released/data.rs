//! The features that release 0.2.0 added: a snapshot, a backup with a delta, a certificate, a Git repository and a VM
//! that has surged.

use anyhow::{Context as _, ensure};

use super::OLD_CLI;
use super::features::POLICY;
use crate::forge::Forge;
use crate::host::Host;
use crate::release::{Release, version_11};
use crate::runners::Runner;
use crate::tap_guest::{SURGE, serving};
use crate::{Workspace, checkouts, ingress, runners};

const ARCHIVE: Runner<'_> = Runner::sleeper("archive").with_spec(
    r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 8; } ];
    backup = { to = "local"; schedule = null; };
    placement.constraints = [ { label = "blixard/node"; operator = "in"; values = [ "n1" ]; } ];"#,
);
const IMAGE: &str = "/var/lib/blixard/vms/default/archive/data.img";
const PAGE: &str = "curl -fsS --max-time 5 --cacert /root/shop.crt https://shop.localhost";

/// Uses each feature with the release. `first` is the node `n1`.
pub(super) fn set_up(first: &Host, forge: Forge<'_>, release: &Release) -> anyhow::Result<()> {
    first.set_secret("admin/key", &(forge.key("deploy_key")? + "\n"))?;
    first.shell(
        "cd /root; echo password | blixard secret set restic
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop \
            -addext subjectAltName=DNS:shop.localhost -keyout shop.key -out shop.crt
        cat shop.crt shop.key | blixard secret set admin/shop-pem",
    )?;
    push(forge, &serving("one", 0))?;
    let newer_policy = if release.machine_version() >= 11 { version_11::POLICY } else { "" };
    let policy = format!(
        r#"{POLICY}{newer_policy}
        tenants.default.allow.domains = [ "shop.localhost" ];
        backupRepositories.default.local = {{ url = "/srv/backups"; secret = "restic"; }};
        backupRepositories.default.stored = {{ url = "/srv/stored"; secret = "restic"; }};
        ingress.certificates."shop.localhost".secret = "admin/shop-pem";
        gitops.infra = {{ user = "admin"; {} }};"#,
        forge.access("infra")?
    );
    ingress::apply(first, &policy)?;
    first.shell("blixard gitops sync")?;
    push(forge, &serving("two", 0))?;
    first.shell("blixard gitops sync")?;
    first.await_success(&format!("{PAGE} | grep -w two"))?;

    runners::deploy(first, &[ARCHIVE])?;
    first.shell(&format!(
        "blixard vm stop archive; head -c 8M /dev/urandom | dd of={IMAGE} conv=notrunc
        change() {{ echo $1 | dd of={IMAGE} conv=notrunc; sha256sum {IMAGE} > /root/$1.sum; }}
        change snapshot; blixard snapshot create archive released
        change base; blixard backup create archive
        change delta; blixard backup create archive
        change later
        RESTIC_PASSWORD=password restic --no-lock -r /srv/backups ls latest | grep data.1.qcow2"
    ))?;
    Ok(())
}

/// `shop` has no health check, and one of its ports is closed. Release 0.2.0 does not check either port.
fn push(forge: Forge<'_>, script: &str) -> anyhow::Result<()> {
    let spec = format!(
        r#"{SURGE} identity = {{ }}; network = {{ }}; health = {{ activeForMs = 0; deadlineMs = 8000; }};
        ports.http = {{ port = 80; domains = [ "shop.localhost" ]; }};
        ports.closed = {{ port = 81; publish = 8081; }};"#
    );
    forge.push("infra", &[Runner { name: "shop", build: "", script, spec: &spec }], "update").map(drop)
}

/// The domain is served with its certificate, at the first attempt.
pub(super) fn check(first: &Host) -> anyhow::Result<()> {
    first.shell(&format!("{PAGE} | grep -w two")).map(drop)
}

/// Restores the release's copies, and deploys further commits.
pub(super) fn use_after_upgrade(first: &Host, forge: Forge<'_>) -> anyhow::Result<()> {
    first.shell(&format!(
        "{OLD_CLI} snapshot restore archive released --confirm; sha256sum --check /root/snapshot.sum
        blixard backup restore archive --confirm; sha256sum --check /root/delta.sum
        blixard backup create archive; test ! -e /var/lib/blixard/copies/default/archive/backup
        blixard backup restore archive --confirm; sha256sum --check /root/delta.sum"
    ))?;
    let stored = Workspace::here()?.root().join("crates/blixardd/testdata/release-3/repository");
    checkouts::copy_tree(first, &stored, "/srv/stored")?;
    first.shell(
        "mkdir /srv/stored/locks; chown -R --reference=/srv/backups /srv/stored
        blixard backup restore db --repository stored --node n1 --confirm
        head -c 5 /var/lib/blixard/vms/default/db/data.img | grep delta",
    )?;
    first.await_success("blixard status | grep 'shop.*port 81 does not answer'")?;
    check(first).context("the closed port has cost the VM its traffic")?;

    push(forge, "exec sleep infinity")?;
    let failed = first.run(&["blixard", "gitops", "sync"])?;
    ensure!(
        !failed.status.success(),
        "a generation that does not answer has replaced one that did: {failed:?}"
    );
    check(first)?;
    push(forge, &serving("three", 0))?;
    first.shell("blixard gitops sync")?;
    first.await_success(&format!("{PAGE} | grep -w three")).map(drop)
}
