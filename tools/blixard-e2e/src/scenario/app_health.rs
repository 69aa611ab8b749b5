//! The default health check: ports, failed units and crash loops.
//!
//! The real agent runs beside a web server in the VM's network namespace, and the host's systemd stands in for the
//! guest's.

use anyhow::ensure;

use super::Context;
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::{expect_texts, ingress};

const ON_LOOPBACK: &str = "socat TCP6-LISTEN:8000,bind=[::1],fork /dev/null";
const PUBLIC: &str = r#"ports.http = { port = 8000; publish = 8080; domains = [ "app.localhost" ]; };"#;

struct App(Host);

impl App {
    fn install(context: &mut Context) -> anyhow::Result<Self> {
        let host = context.host()?;
        ingress::install_guest(&host)?;
        host.install_blixard_with(&context.binaries()?, "[ingress]\nenable = true\n")?;
        host.shell("systemctl reset-failed")?;
        Ok(Self(host))
    }

    /// Returns the output, after checking the exit code.
    fn deploy(&self, server: &str, keys: &str, code: i32) -> anyhow::Result<String> {
        let script = format!("({server}) & exec /usr/local/bin/blixard-guest --socket agent.sock");
        let spec = format!(
            r#"identity = {{ }}; network = {{ }}; agent.transport = "serial"; stopTimeoutMs = 1000;
            resources = {{ vcpus = 1; memoryMib = 128; }}; health.activeForMs = 0; {keys}"#
        );
        let flake =
            runners::write(&self.0, &[Runner { name: "app", build: "", script: &script, spec: &spec }])?;
        let output = self.0.run(&["blixard", "deploy", flake])?;
        ensure!(output.status.code() == Some(code), "expected the exit code {code}: {output:?}");
        Ok(output.stderr + &output.stdout)
    }

    /// The first request succeeds, at the domain and at the published port.
    fn serves(&self, version: &str) -> anyhow::Result<()> {
        let pages = self.0.shell("curl -fsS --max-time 10 app.localhost 127.0.0.1:8080")?;
        ensure!(pages.matches(&format!("page {version} ")).count() == 2, "{pages}");
        Ok(())
    }

    fn await_problem(&self, text: &str) -> anyhow::Result<()> {
        self.0.await_success(&format!("blixard status | grep -F '{text}'")).map(drop)
    }

    fn await_no_problem(&self) -> anyhow::Result<()> {
        self.0.await_success("blixard status >/root/status; ! grep 'has a problem' /root/status").map(drop)
    }

    /// Replaces `worker.service`, which systemd restarts at once and without a limit.
    fn start_worker(&self, script: &str) -> anyhow::Result<()> {
        let start = "systemd-run -q --collect --unit=worker -p Restart=always -p RestartSec=0 -p StartLimitIntervalSec=0";
        self.0.shell(&format!("systemctl stop worker || true; {start} sh -c '{script}'")).map(drop)
    }
}

fn serving(version: &str) -> String {
    format!("perl /usr/local/lib/guest.pl {version}")
}

pub(crate) fn ports(context: &mut Context) -> anyhow::Result<()> {
    let app = App::install(context)?;
    let cause = "port 8000 does not answer: the guest listens only on ::1";
    expect_texts(&app.deploy(ON_LOOPBACK, PUBLIC, 0)?, &[&format!("warning: default/app: {cause}")])?;
    app.await_problem(cause)?;
    app.0.shell("blixard ingress list | grep ' 0/1 '")?;

    let output = app.deploy(&format!("sleep 2; {}", serving("one")), PUBLIC, 0)?;
    ensure!(!output.contains("does not answer"), "{output}");
    app.serves("one")?;
    app.0.shell("blixard ingress list | grep ' 1/1 '")?;
    let impatient = format!("{PUBLIC} health.deadlineMs = 10000;");
    expect_texts(&app.deploy(ON_LOOPBACK, &impatient, 8)?, &["rolled back", cause])?;
    app.serves("one")?;

    app.0.shell("systemd-run -q --unit=job false")?;
    app.await_problem("has a problem: unit job.service is failed")?;
    // The new daemon's diagnosis shows that it has run its checks.
    app.0.shell("systemctl restart blixardd; systemd-run -q --unit=other false")?;
    app.await_problem("has a problem: unit job.service is failed, unit other.service is failed")?;
    app.serves("one")?;
    app.0.shell("systemctl reset-failed")?;
    app.await_no_problem()?;
    check_behind_a_redirect(&app)
}

/// The application redirects each request without `X-Forwarded-Proto`, and answers the others with an error.
fn check_behind_a_redirect(app: &App) -> anyhow::Result<()> {
    let script = r#"status='301 Moved\r\nLocation: https://app.localhost/'
        while read -r line && [ ${#line} -gt 1 ]; do case $line in X-Forwarded-Proto:?https*) status='500 Error' ;; esac; done
        printf 'HTTP/1.0 %b\r\n\r\n' "$status""#;
    app.0.write("/usr/local/lib/redirect.sh", script, 0o644)?;
    let server = "socat TCP-LISTEN:8000,fork,reuseaddr 'EXEC:sh /usr/local/lib/redirect.sh'";
    let check = |options: &str| {
        format!(
            r#"{PUBLIC} health.deadlineMs = 10000;
            health.checks = [ {{ kind = "http"; port = 8000; path = "/up"; {options} }} ];"#
        )
    };
    let warning = "the health check of /up has seen only a redirect to HTTPS";
    expect_texts(&app.deploy(server, &check(""), 0)?, &[warning])?;
    app.await_no_problem()?;
    let header = r#"headers.X-Forwarded-Proto = "https";"#;
    expect_texts(&app.deploy(server, &check(header), 8)?, &["status 500"])?;
    app.0.await_success("blixard vm list | grep ' healthy '")?;
    let output = app.deploy(server, &check(&format!("{header} status = 500;")), 0)?;
    ensure!(!output.contains(warning), "{output}");
    Ok(())
}

pub(crate) fn units(context: &mut Context) -> anyhow::Result<()> {
    let app = App::install(context)?;
    let keys = format!("{PUBLIC} health.deadlineMs = 20000;");
    app.start_worker("sleep 1")?;
    app.deploy(&serving("one"), &keys, 0)?;

    // The unit is active whenever a check looks.
    app.start_worker("sleep 2; exit 1")?;
    let crash_loop = "unit worker.service is in a crash loop";
    app.await_problem(&format!("has a problem: {crash_loop}"))?;
    app.serves("one")?;
    for other in ["", r#"health.units = [ "worker.service" ];"#, r#"update.strategy = "surge";"#] {
        expect_texts(
            &app.deploy(&serving("two"), &format!("{keys} {other}"), 8)?,
            &["rolled back", crash_loop],
        )?;
        app.serves("one")?;
    }

    app.start_worker("sleep 1; test -e /run/database && exec sleep infinity")?;
    app.0.shell("systemd-run -q sh -c 'sleep 12; touch /run/database'")?;
    app.deploy(&serving("three"), &keys, 0)?;
    app.0.shell("test -e /run/database")?;
    app.serves("three")?;
    app.await_no_problem()?;
    timer_retries_a_unit(&app, &keys)?;
    changes_in_place(&app)
}

/// Podman runs a container's health check in this way, and the first run may precede the application.
fn timer_retries_a_unit(app: &App, keys: &str) -> anyhow::Result<()> {
    let fails_at_first = "sh -c 'test -e /run/checked || ! touch /run/checked'";
    let timer = "--on-unit-inactive=10s --timer-property=AccuracySec=1s";
    app.0.shell(&format!("systemd-run -q --unit=check {timer} {fails_at_first}; systemctl start check"))?;
    app.0.await_success("systemctl is-failed check")?;
    app.deploy(&serving("checked"), keys, 0)?;
    app.0.shell("systemctl stop check.timer").map(drop)
}

/// A guest keeps running while its domains change, and the rules for ports still apply.
fn changes_in_place(app: &App) -> anyhow::Result<()> {
    let keys = |admin: &str| format!("{PUBLIC} ports.admin = {{ port = 9000; {admin} }};");
    app.deploy(&serving("four"), &keys(""), 0)?;
    let output = app.deploy(&serving("four"), &keys(r#"domains = [ "admin.localhost" ];"#), 0)?;
    expect_texts(
        &output,
        &["warning: default/app: port 9000 does not answer: no program in the guest listens"],
    )?;
    app.serves("four")?;
    let output = app.deploy(&serving("four"), &keys(""), 0)?;
    ensure!(!output.contains("does not answer"), "{output}");
    app.await_no_problem()
}
