//! A cluster follows a bare repository behind sshd. The leader runs the VMs, and the two other servers build.

use anyhow::{Context as _, ensure};

use super::{check_hidden, expect};
use crate::forge::{self, Forge};
use crate::host::Host;
use crate::ingress::apply;
use crate::runners::Runner;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, form};
use crate::scenario::guest::Guest;

const SYNC: &str = "blixard gitops sync infra --timeout 90s";

struct Rig<'a> {
    admin: &'a Host,
    builders: [&'a Host; 2],
    forge: Forge<'a>,
}

const fn web(script: &str) -> Runner<'_> {
    Runner { name: "web", build: "", script, spec: r#"tenant = "shop"; health.activeForMs = 3000;"# }
}

const GOOD: Runner<'_> = web("exec sleep infinity");

impl Rig<'_> {
    /// `keys` are added to the repository's attributes.
    fn declare(&self, access: &str, keys: &str) -> anyhow::Result<()> {
        let signer = self.forge.key("signer.pub")?;
        let policy = format!(
            r#"tenants.shop = {{ }}; users.ci.roles.shop = "deployer"; notifications.ops.urlSecret = "admin/ops";
            gitops.infra = {{ {access} user = "ci"; prune = true; signers = [ "{signer}" ]; intervalMs = "2s"; {keys} }};"#
        );
        apply(self.admin, &policy).map(drop)
    }

    /// Waits until polling alone has led to this status.
    fn await_status(&self, status: &str, commit: &str) -> anyhow::Result<()> {
        let script =
            format!("blixard gitops list | tee /dev/stderr | grep '^infra .* {status} *{commit:.8}'");
        self.admin.await_success(&script).map(drop)
    }

    fn process(&self) -> anyhow::Result<String> {
        Guest { host: self.admin, name: "shop/web" }.await_status("healthy")?;
        self.admin.shell("pgrep -f '^sleep inf'")
    }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [admin, second, third, forge] = &context.hosts()?;
    form(&binaries, &[(admin, Kind::Runs), (second, Kind::Builds), (third, Kind::Builds)], "")?;
    let rig = Rig { admin, builders: [second, third], forge: Forge::start(forge)? };
    let (forge, key) = (rig.forge, rig.forge.key("deploy_key")?);
    admin.set_secret("admin/key", &key)?;
    forge.add_hook(admin, "ops")?;
    let first = forge.push("infra", &[GOOD], "add web")?;
    rig.declare(&forge.access("infra")?, "")?;
    rig.await_status("deployed", &first)?;
    expect(admin, "blixard deployment show 1", 0, &first)?;

    bad_commit_is_reverted_and_reported(&rig)?;
    let process = rig.process()?;
    broken_flakes_leave_logs(&rig)?;
    commits_are_refused(&rig)?;
    wrong_access_has_a_cause(&rig, &key)?;
    https_needs_trust_and_a_token(&rig)?;
    ensure!(rig.process()? == process, "the VM was restarted");
    check_hidden(&[admin, second, third], &[key.lines().nth(2).context("no key")?, "token-of-the"])?;
    another_builder_takes_over(&rig)?;

    // The repository's earlier URL is another flake.
    admin.shell("blixard rollback \"$(blixard deployment list -o wide | grep -om 1 'git+https[^ ]*')\"")?;
    let next = forge.push("infra", &[web("exec sleep infinity # four")], "fix it")?;
    expect(admin, SYNC, 6, "repository infra is paused")?;
    admin.run_ok(&["blixard", "gitops", "resume"])?;
    rig.await_status("deployed", &next)
}

fn bad_commit_is_reverted_and_reported(rig: &Rig<'_>) -> anyhow::Result<()> {
    let Rig { admin, forge, .. } = *rig;
    let bad = forge.push("infra", &[web("exit 3")], "<!channel> @everyone ```")?;
    rig.await_status("reverted", &bad)?;
    let message = forge.await_request("ops", &format!("commit {bad:.8} has failed and was reverted"))?;
    println!("{message}");
    ensure!(
        message.contains("run: blixard deployment show 2") && !message.contains(['<', '@', '`']),
        "{message}"
    );
    expect(admin, SYNC, 8, "exited with status 3")?;
    ensure!(
        admin.shell("blixard deployment list -q | wc -l")?.trim() == "2",
        "the failed rollout was retried"
    );
    forge.push("infra", &[GOOD], "revert it")?;
    expect(admin, SYNC, 0, "is deployed")?;
    forge.await_request("ops", "RESOLVED: repository infra no longer has a failed").map(drop)
}

fn broken_flakes_leave_logs(rig: &Rig<'_>) -> anyhow::Result<()> {
    let Rig { admin, forge, .. } = *rig;
    forge.push("infra", &[GOOD.with_spec(r#"tenant = throw "no tenant";"#)], "throw")?;
    expect(admin, SYNC, 7, "no tenant")?;
    expect(admin, "blixard build log", 0, "flake.nix")?;
    forge.push("infra", &[Runner { build: "seq 100; exit 2", ..GOOD }], "break the build")?;
    expect(admin, SYNC, 7, "blixard build log")?;
    admin.await_success("blixard gitops list | grep 'try 3 of 3'")?;
    expect(admin, "blixard build log | sed -n '1,3p; $p'", 0, "microvm-web> 1\n")?;
    let unlocked =
        r#"echo '{ inputs.x.url = "git+https://127.0.0.1:1/x"; outputs = { self, x }: x; }' > flake.nix"#;
    forge.push_with("infra", unlocked, "-S/root/signer -m unlocked")?;
    expect(admin, SYNC, 7, "flake.lock does not match the inputs in flake.nix")?;

    // Only the VMs of a commit count.
    forge.push("infra", &[GOOD], "repair it")?;
    forge.push_with(
        "infra",
        "sed -i '$i blixard.cluster.users.ci.admin = true;' flake.nix",
        "-S/root/signer -m admin",
    )?;
    expect(admin, SYNC, 0, "is deployed")?;
    expect(admin, "blixard user list | grep -w ^ci", 0, "deployer").map(drop)
}

fn commits_are_refused(rig: &Rig<'_>) -> anyhow::Result<()> {
    let Rig { admin, forge, .. } = *rig;
    forge.push_with("infra", "true", "-m unsigned")?;
    expect(admin, "blixard gitops sync --force", 6, "it has no SSH signature")?;
    forge.push_with("infra", "true", "-S/root/stranger -m stranger")?;
    expect(admin, SYNC, 6, "its signature is not from a key in `signers`")?;
    let rewrite = "cp flake.nix /tmp; git reset -q --hard HEAD~4; cp /tmp/flake.nix .";
    let rewritten = forge.push_with("infra", rewrite, "-S/root/signer -m rewritten")?;
    expect(admin, SYNC, 6, "does not descend from the last accepted commit")?;
    forge.await_request("ops", &format!("commit {rewritten:.8} is refused"))?;
    expect(admin, "blixard gitops sync --force", 0, &format!("{rewritten:.8} is deployed"))?;

    rig.declare(&forge.access("infra")?, "maxSizeMib = 1;")?;
    for fill in [
        "head -c 9M /dev/zero > large; echo '* export-ignore' > .gitattributes",
        "head -c 9M /dev/urandom > large",
    ] {
        forge.push_with("infra", fill, "-S/root/signer -m large")?;
        expect(admin, SYNC, 6, "its history or its files exceed 1 MiB")?;
    }
    forge.push_with("infra", "git reset -q --hard HEAD~2", "-S/root/signer -m small")?;
    expect(admin, SYNC, 0, "is deployed").map(drop)
}

fn wrong_access_has_a_cause(rig: &Rig<'_>, key: &str) -> anyhow::Result<()> {
    let Rig { admin, forge, .. } = *rig;
    let access = forge.access("infra")?;
    expect(admin, "echo junk | blixard secret set admin/key", 6, "is not a whole private SSH key")?;
    admin.set_secret("admin/key", &forge.key("stranger")?)?;
    expect(admin, SYNC, 7, "rejected the SSH key")?;
    admin.set_secret("admin/key", key)?;
    rig.declare(&access.replace(&forge.key("host_key.pub")?, &forge.key("stranger.pub")?), "")?;
    expect(admin, SYNC, 7, "is not in `knownHosts`")?;
    rig.declare(&access, "")?;
    forge.0.shell("mv /home/git/infra.git /home/git/moved")?;
    expect(admin, SYNC, 7, "does not appear to be a git repository")?;
    forge.0.shell("mv /home/git/moved /home/git/infra.git; systemctl stop forge-ssh")?;
    expect(admin, SYNC, 7, "Connection refused")?;
    expect(admin, "blixard status", 0, "repository infra: cannot reach").map(drop)
}

fn https_needs_trust_and_a_token(rig: &Rig<'_>) -> anyhow::Result<()> {
    let Rig { admin, forge, builders } = *rig;
    rig.declare(
        &format!(
            r#"url = "https://{}:8443/git/infra.git"; credentialSecret = "admin/key";"#,
            forge.0.address()
        ),
        "",
    )?;
    // Until the declaration, the secret had to be an SSH key.
    admin.set_secret("admin/key", "reader:token-of-the-past")?;
    expect(admin, SYNC, 7, "cannot verify")?;
    for builder in builders {
        builder.write(
            "/usr/local/share/ca-certificates/forge.crt",
            forge.0.shell("cat /run/hooks/tls.crt")?,
            0o644,
        )?;
        builder.shell("update-ca-certificates")?;
    }
    expect(admin, SYNC, 7, "rejected the credential")?;
    admin.set_secret("admin/key", forge::LOGIN)?;
    // Without `blixard.name`, a new URL is another flake.
    expect(admin, SYNC, 7, "blixard gitops sync infra --take-over")?;
    expect(admin, "blixard gitops sync --take-over", 0, "is deployed").map(drop)
}

fn another_builder_takes_over(rig: &Rig<'_>) -> anyhow::Result<()> {
    let Rig { admin, forge, builders } = *rig;
    let slow = forge.push("infra", &[Runner { build: "sleep 12", ..GOOD }], "a slow build")?;
    rig.await_status("building", &slow)?;
    let builder = || admin.shell(r#"blixard gitops list --json | grep -oP '"builder": "\K\w+'"#);
    let first = builder()?;
    builders.iter().find(|host| host.name() == first.trim()).context("no such builder")?.kill()?;
    expect(admin, SYNC, 0, &format!("{slow:.8} is deployed"))?;
    ensure!(builder()? != first, "the dead builder has deployed the commit");
    Ok(())
}
