//! Problems and their recoveries reach real webhooks through curl, although the receiver fails and the leader dies.

use anyhow::ensure;

use super::{check_hidden, expect};
use crate::forge::{Forge, HOOK_TOKEN};
use crate::host::Host;
use crate::ingress::apply;
use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, leader, start_cluster};
use crate::scenario::failover::status::await_armed;

const POLICY: &str = r#"notifications = {
    text = { urlSecret = "admin/text"; heartbeatUrlSecret = "admin/beat"; };
    slack = { urlSecret = "admin/slack"; format = "slack"; };
    json = { urlSecret = "admin/json"; format = "json"; };
};
backupRepositories.default.main = { url = "/srv/missing/repository"; secret = "restic"; };"#;

/// A VM's state directory is its working directory.
const JOB: Runner<'_> = Runner::new("job", "echo a-secret-of-the-guest; test -e /usr/local/job-succeeds")
    .with_spec(r#"kind = "task"; health = { }; restart.burst = 1; schedule = { cron = "0 0 29 2 *"; };"#);
const SICK: Runner<'_> = Runner::new("sick", "until test -e /usr/local/sick; do sleep 1; done; exit 4")
    .with_spec("health.activeForMs = 3000;");
const DATA: Runner<'_> = Runner::sleeper("data").with_spec(
    r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 8; } ]; backup = { to = "main"; };"#,
);

fn web(script: &str) -> Runner<'_> {
    let spec = r#"replicas = 2; update = { canary = 1; promote = "manual"; minHealthyMs = 0; }; health.activeForMs = 3000;"#;
    Runner { name: "web", build: "", script, spec }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::Witness, Kind::Builds, Kind::Witness, Kind::Host])?;
    let [_, admin, _, worker] = &hosts;
    let forge = Forge::start(admin)?;
    for name in ["text", "slack", "json", "beat"] {
        forge.add_hook(admin, name)?;
    }
    admin.shell("echo password | blixard secret set restic")?;
    apply(admin, POLICY)?;
    tests_reach_the_receivers(admin, forge)?;

    let deploy = |script| -> anyhow::Result<String> {
        Ok(format!(
            "blixard deploy --start-empty {}",
            runners::write(admin, &[JOB, SICK, DATA, web(script)])?
        ))
    };
    expect(admin, &deploy("exec sleep infinity")?, 0, "deployed")?;
    expect(admin, &format!("{} --until-promotion", deploy("exec sleep infinity # two")?), 0, "promote")?;
    worker.shell("touch /usr/local/sick")?;
    admin.shell("! blixard task run job && ! blixard backup create data")?;
    for problem in [
        "deployment promote 2",
        "task default/job has failed in run 1",
        "VM default/data has a failed backup",
    ] {
        forge.await_request("text", problem)?;
    }
    expect(admin, "blixard deployment promote 2; blixard deployment wait 2", 0, "succeeded")?;

    // The receiver fails, and the leader dies before it has recovered.
    forge.set_hook("text", "fail")?;
    expect(admin, &deploy("exit 3")?, 8, "exited with status 3")?;
    admin.await_success("blixard notification list | grep -w withheld")?;
    expect(
        admin,
        "blixard status",
        0,
        "cannot send notifications to text: the receiver responded with HTTP 500",
    )?;
    let leading = leader(&hosts, admin)?;
    if leading.name() == admin.name() {
        admin.shell("systemctl kill --signal=KILL blixardd")?;
    } else {
        leading.kill()?;
    }
    forge.set_hook("text", "ok")?;
    forge.await_request(
        "text",
        "deployment 3 of .* has failed and was reverted.*run: blixard deployment show 3",
    )?;
    forge.await_request("slack", "application/json.*```.*VM default/sick has failed")?;
    forge.await_request("text", "VM default/sick has failed")?;

    worker.shell("rm /usr/local/sick; touch /usr/local/job-succeeds")?;
    admin.shell("blixard task run job; blixard vm stop sick; blixard vm start sick")?;
    for recovery in ["task default/job no longer fails", "VM default/sick no longer has a problem"] {
        forge.await_request("text", &format!("RESOLVED: {recovery}"))?;
    }
    await_armed(admin)?;
    worker.kill()?;
    forge.await_request(
        "json",
        &format!(r#""kind":"node","subject":"{0}","summary":"node {0} "#, worker.name()),
    )?;
    worker.boot()?;
    forge.await_request("text", &format!("RESOLVED: node {} is no longer down", worker.name()))?;

    let all = forge.requests("text")?.join("\n");
    println!("{}", all.replace('|', "\n"));
    for once in [
        "task default/job has failed",
        "VM default/data has a failed backup",
        "deployment 3 of",
        "VM default/sick has",
    ] {
        ensure!(all.matches(once).count() == 1, "{once:?} was not sent exactly once");
    }
    ensure!(!all.contains("a-secret-of-the-guest"), "a message has a guest's output");
    ensure!(forge.requests("beat")?.len() > 2, "the heartbeat has stopped");
    check_hidden(&hosts.each_ref(), &[HOOK_TOKEN])
}

fn tests_reach_the_receivers(admin: &Host, forge: Forge<'_>) -> anyhow::Result<()> {
    for (name, request) in [
        ("text", "POST text/plain.*Blixard: test"),
        ("slack", r#""text":"Blixard: test"#),
        ("json", r#""problems":"#),
    ] {
        expect(admin, &format!("blixard notification test {name}"), 0, "sent a test message")?;
        forge.await_request(name, request)?;
    }
    forge.await_request("beat", "^GET")?;
    forge.set_hook("json", "hang")?;
    let script = "blixard notification test json & until test -e /run/hooks/json.hangs; do sleep 0.1; done
        ps -eo args | grep 'curl '; systemctl show 'blixard-confined-webhook-*' | grep -c token-of; wait $!";
    let output = expect(admin, script, 8, "the receiver did not respond within 10 s")?;
    ensure!(
        output.contains("--config -") && output.contains("\n0\n") && !output.contains(HOOK_TOKEN),
        "the URL is visible"
    );
    forge.set_hook("json", "ok")
}
