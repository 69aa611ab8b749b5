//! Edits a flake in a git repository, and reads what the builder's cache reuses. `nix_adapter` tries each way to read a file.

use anyhow::{Context as _, ensure};

use super::Context;
use crate::host::Host;
use crate::runners::{self, Runner};

/// A label that two store paths agree on half of the time.
const ONE_BIT: &str = r#"{ bit = toString (builtins.substring 0 1 (builtins.hashString "sha256" (toString ./.)) < "8") + "x"; }"#;

struct Flake<'a> {
    host: &'a Host,
    path: &'a str,
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    let vms = [
        Runner::sleeper("db").with_spec("labels = import ./db.nix;"),
        Runner::sleeper("web").with_spec("labels = import ./web.nix;"),
    ];
    let flake = Flake { host, path: runners::write(host, &vms)? };
    flake.shell("git init -q; echo '{ }' | tee db.nix web.nix README; git add .; commit")?;

    flake.expect(
        "blixard plan --explain-eval",
        "evaluated 2 VMs, reused 0\n  microvms.db: this builder has no earlier",
    )?;
    let deployed = flake.expect("blixard deploy", "using the cached evaluation").context("after a plan")?;
    let times = deployed.lines().last().unwrap_or_default();
    ensure!(
        times.starts_with("took ") && times.contains(" s, transfer "),
        "the deployment ended with: {times}"
    );
    flake.expect("blixard deploy", "using the cached evaluation")?;
    flake.await_checks()?;

    host.shell("systemctl restart blixardd")?;
    let edit = r#"echo '{ version = "two"; }' > web.nix; blixard deploy --explain-eval"#;
    flake.expect(edit, "evaluated 1 VM, reused 1\n  microvms.web: web.nix changed")?;
    flake.expect("blixard vm show web", "version=two")?;
    flake.await_checks()?;
    let twice =
        "echo more >> README; commit; blixard deploy --dry-run; systemctl restart blixardd; blixard plan";
    let planned = flake.expect(twice, "evaluated 0 VMs, reused 2")?;
    ensure!(planned.contains("using the cached evaluation"), "the source was needed again:\n{planned}");
    flake.await_checks().context("the checks that the restart has dropped")?;
    flake.expect("blixard deploy .#db", "evaluated 0 VMs, reused 1")?;
    flake.expect("blixard deploy .#db --no-eval-cache", "evaluated 1 VM, reused 0")?;
    flake.expect(
        "cp -r . /root/other; blixard deploy --dry-run --take-over /root/other",
        "evaluated 2 VMs, reused 0",
    )?;
    flake.expect("touch new; git add new; blixard plan --explain-eval", "microvms.db: a file was added")?;

    wrong_reuse(&flake).context("a VM that depends on one bit of the flake's path")?;
    let leftovers = "ls /var/lib/blixard/evaluations; systemctl list-units --no-legend 'blixard-confined-*'";
    host.await_success(&format!("[ \"$({leftovers})\" = results ]")).map(drop)
}

/// Each round has a chance of one in four. The files, and so their store paths, are the same in every run.
fn wrong_reuse(flake: &Flake<'_>) -> anyhow::Result<()> {
    const PROBLEM: &str = "reused an outdated evaluation of db";
    for round in 0..32 {
        flake.shell(&format!("echo '{ONE_BIT} # {round}' > db.nix; blixard deploy --dry-run .#db"))?;
        flake.await_checks()?;
        flake.shell("echo more >> README; blixard deploy --no-wait .#db")?;
        flake.await_checks()?;
        if flake.shell("blixard status || true")?.contains(PROBLEM) {
            let reason = "microvms.db: it depends on the store path of the whole flake";
            flake.expect("echo more >> README; blixard plan --explain-eval .#db", reason)?;
            flake.expect("sed -i '$d' README; blixard deploy .#db", "(changed)")?;
            ensure!(
                !flake.shell("blixard status")?.contains(PROBLEM),
                "the problem outlasted the deployment"
            );
            return Ok(());
        }
    }
    anyhow::bail!("no result was reused wrongly")
}

impl Flake<'_> {
    fn shell(&self, script: &str) -> anyhow::Result<String> {
        let commit = "commit() { git -c user.name=t -c user.email=t@t commit -qam x; }";
        self.host.shell(&format!("cd {}; {commit}; exec 2>&1; {script}", self.path))
    }

    fn expect(&self, script: &str, text: &str) -> anyhow::Result<String> {
        let output = self.shell(script)?;
        ensure!(output.contains(text), "`{script}` did not print `{text}`:\n{output}");
        Ok(output)
    }

    fn await_checks(&self) -> anyhow::Result<()> {
        self.host.await_success(&crate::evaluation_is_checked(self.path)).map(drop)
    }
}
