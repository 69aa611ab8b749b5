//! The dashboard in headless Chromium: as an admin through `blixard ui`, and with tokens through `web.listen`.
//!
//! Screenshots of each page in light, dark and phone layouts are left in `target/e2e/dashboard/`.

use std::path::PathBuf;

use anyhow::ensure;

use super::Context;
use super::cluster::{Kind, await_ready_count, init, join};
use crate::browser::{Browser, ENTER, TAB};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::runners::{self, Runner, pinned_to_name};

const HOSTILE: &str = "<script>window.injected = 1</script>";
const SECRET: &str = "hunter2";
const WEB: &str = "http://127.0.0.1:7480";
const POLICY: &str = r#"{ outputs = _: { blixard.cluster = {
  tenants = { shop.allow.domains = [ "shop.example.org" ]; ops.quota.vms = 7; default.allow.ports = [ 8080 ]; };
  tenants.shop.quota = { vms = 20; vcpus = 16; memoryMib = "8GiB"; diskMib = "1GiB"; };
  users = { viewer.roles.shop = "viewer"; deployer.roles.shop = "deployer"; };
}; }; }"#;

struct Test<'a> {
    browser: Browser<'a>,
    server: &'a Host,
    screenshots: PathBuf,
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    Browser::install()?;
    let (binaries, screenshots) = (context.binaries()?, context.workspace.target().join("e2e/dashboard"));
    std::fs::create_dir_all(&screenshots)?;
    let [server, second, third] = &context.hosts()?;
    let settings = "[web]\nlisten = \"127.0.0.1:7480\"\n[ingress]\nenable = true\n";
    init(server, &binaries, Kind::AllRoles, settings)?;
    join(second, &binaries, server, Kind::Host)?;
    join(third, &binaries, server, Kind::Host)?;
    await_ready_count(server, 3)?;
    server.write("/srv/policy/flake.nix", POLICY, 0o644)?;
    server.run_ok(&["blixard", "cluster", "apply", "/srv/policy"])?;

    let test = Test { browser: Browser::start(server)?, server, screenshots };
    test.link_works_once()?;
    server.shell(&format!(
        "for name in shop/api-key ops/smtp-password; do echo {SECRET} | blixard secret set $name; done"
    ))?;
    server.run_ok(&["blixard", "deploy", flake(server, 512)?])?;
    test.guest_text_stays_text()?;
    test.terminal_runs_a_command()?;
    test.canary_is_promoted_and_rolled_back()?;
    test.search_and_actions_work_by_keyboard()?;
    test.other_pages_show_the_cluster()?;
    test.group_has_a_page_with_merged_logs()?;
    test.search_finds_labels_ports_and_domains()?;
    test.teams_have_pages()?;
    test.failed_fetches_and_builds_are_shown()?;
    test.real_guest_has_a_root_shell_and_a_journal()?;
    test.killed_host_turns_red(third)?;
    test.page_recovers_from_outages()?;
    test.tokens_have_their_roles()?;
    let errors = test.browser.errors()?;
    ensure!(errors.is_empty(), "the browser reported errors: {errors:#?}");
    Ok(())
}

fn flake(server: &Host, web_mib: u32) -> anyhow::Result<&'static str> {
    let spec = |tenant: &str, mib: u32, rest: &str| {
        format!(
            r#"tenant = "{tenant}"; resources = {{ vcpus = 1; memoryMib = {mib}; overheadMib = 16; }}; {rest}"#
        )
    };

    let web = spec(
        "shop",
        web_mib,
        r#"replicas = 3; update = { canary = 1; promote = "manual"; minHealthyMs = 0; };
        labels.app = "storefront"; secrets = [ "api-key" ];
        identity = { }; network = { }; ports.http = { port = 80; domains = [ "shop.example.org" ]; };"#,
    );
    let api = spec(
        "shop",
        1024,
        &format!(r#"agent.transport = "serial"; labels.note = "{HOSTILE}"; {}"#, pinned_to_name("n2")),
    );
    let db = spec(
        "shop",
        2048,
        &(pinned_to_name("n3") + r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 64; } ];"#),
    );
    let (small, task) =
        (spec("ops", 768, ""), spec("ops", 256, r#"kind = "task"; schedule.cron = "0 3 29 2 *";"#));
    let script = format!(r"printf '\033[32mready\033[0m\n{HOSTILE}\n'; {}", Runner::agent("").script);
    let chatty = format!(
        "(for number in 1 2 3 4; do echo \"GET /item/$number 200\"; sleep 1; done) & echo '{HOSTILE}'; {}",
        Runner::sleeper("").script
    );
    let single = spec("ops", 768, "replicas = 1; update.minHealthyMs = 0;");
    let mut vms = vec![
        Runner { script: &chatty, ..Runner::sleeper("web").with_spec(&web) },
        Runner::sleeper("dns").with_spec(&single),
        Runner { script: &script, ..Runner::agent("api").with_spec(&api) },
        Runner::sleeper("db").with_spec(&db),
        Runner { script: "true", ..Runner::sleeper("backup").with_spec(&task) },
    ];
    vms.extend(["git", "grafana", "mail", "wiki"].map(|name| Runner::sleeper(name).with_spec(&small)));
    runners::write(server, &vms)
}

impl Test<'_> {
    /// Saves the current page in each layout, and checks that it needs no sideways scrolling.
    fn capture(&self, name: &str) -> anyhow::Result<()> {
        for (layout, width, scheme) in
            [("phone", 390, "light"), ("dark", 1340, "dark"), ("light", 1340, "light")]
        {
            self.browser.emulate(width, 800, scheme)?;
            self.browser.await_true("document.documentElement.scrollWidth <= innerWidth")?;
            self.browser.screenshot(&self.screenshots.join(format!("{name}-{layout}.png")))?;
        }
        Ok(())
    }

    fn visit(&self, page: &str, expected: &str) -> anyhow::Result<()> {
        self.browser.open(page)?;
        self.browser.await_text("main", expected)
    }

    /// Clicks an action's button, and confirms it in the dialog, which must show `command`.
    fn act(&self, action: &str, command: &str) -> anyhow::Result<()> {
        self.browser.click(&format!("a[href='actions/{action}']"))?;
        self.browser.await_text("dialog[open] code", command)?;
        self.browser.click("dialog .primary")
    }

    fn link_works_once(&self) -> anyhow::Result<()> {
        self.server
            .shell("systemd-run --quiet --unit=ui --property=StandardOutput=file:/run/link blixard ui")?;
        let link = self.server.await_success("grep ^http /run/link")?;
        self.visit(link.trim(), "No VMs yet")?;
        let again = self.server.run_ok(&["curl", "-si", link.trim()])?;
        ensure!(again.starts_with("HTTP/1.1 401") && !again.contains("set-cookie"), "{again}");
        self.capture("empty")
    }

    fn guest_text_stays_text(&self) -> anyhow::Result<()> {
        for page in ["vms/shop/api", "vms/shop/api/logs"] {
            self.visit(page, HOSTILE)?;
            self.browser.await_true("!window.injected && !document.querySelector('main script')")?;
        }
        self.capture("logs")
    }

    /// The terminal waits for a click, because its page is not opened from the dashboard.
    fn open_terminal(&self, status: &str) -> anyhow::Result<()> {
        self.visit("vms/shop/api/terminal", "Not connected")?;
        self.browser.click("#connect")?;
        self.browser.await_text("#terminal-status", status)
    }

    fn terminal_runs_a_command(&self) -> anyhow::Result<()> {
        self.open_terminal("Connected")?;
        // The output is many times what may be in flight to the browser.
        self.browser.press(&format!("seq 200000; echo answer-$((6 * 7)){ENTER}"))?;
        self.browser.await_text("#terminal", "answer-42")?;
        self.capture("terminal")?;
        self.browser.press(&format!("exit 3{ENTER}"))?;
        self.browser.await_text("#terminal-status", "exited with status 3")?;
        self.browser.click("a[href$='console=true']")?;
        self.browser.await_text("#terminal", "ready")
    }

    fn canary_is_promoted_and_rolled_back(&self) -> anyhow::Result<()> {
        self.server.run_ok(&["blixard", "deploy", "--no-wait", flake(self.server, 640)?])?;
        self.visit("deployments/2", "awaiting-promotion")?;
        self.browser.await_text(".waves", "Wave 3")?;
        self.browser.await_text("details ins", "640")?;
        self.capture("deployment")?;
        self.visit("groups/shop/web", "3 of 3 healthy")?;
        self.browser.await_text("#rollout", "awaiting-promotion")?;
        self.browser.await_text("#rollout a[href='actions/promote/2']", "Promote")?;
        self.capture("group")?;
        self.visit("./", "Deployment 2")?;
        self.capture("overview")?;
        self.browser.click("#problems a[href='deployments/2']")?;
        self.act("promote/2", "blixard deployment promote 2")?;
        self.browser.await_text(".heading .badge", "succeeded")?;
        self.act("undo/2", "blixard rollback path:/root/runners")?;
        self.browser.await_text("h1", "Deployment 3")?;
        self.browser.await_text(".heading .badge", "succeeded")?;
        let audited = self.server.shell("blixard audit | grep -wE 'deploy|rollback'")?;
        ensure!(
            audited.matches(" ok").count() == 3,
            "not every accepted change is audited as ok:\n{audited}"
        );
        self.visit("vms/shop/web-2", "512 MiB")
    }

    fn search_and_actions_work_by_keyboard(&self) -> anyhow::Result<()> {
        self.visit("nodes", "n3")?;
        self.browser.press("/n2")?;
        self.browser.await_true("document.querySelectorAll('tbody tr').length == 1")?;
        self.browser.press(&format!("{TAB}{TAB}{ENTER}"))?;
        self.browser.await_text("dialog[open]", "blixard node cordon n2")?;
        self.capture("confirm")?;
        self.browser.press(&format!("{TAB}{ENTER}"))?;
        self.browser.await_text(".heading .badge", "cordoned")?;
        self.capture("node")?;
        self.act("drain/n2", "blixard node drain n2")?;
        self.browser.await_text(".heading .badge", "drain")?;
        self.act("uncordon/n2", "blixard node uncordon n2")?;
        self.browser.await_text(".heading .badge", "ready")
    }

    fn other_pages_show_the_cluster(&self) -> anyhow::Result<()> {
        self.browser.open("tasks")?;
        self.act("run/ops/backup", "blixard task run ops/backup")?;
        self.browser.await_text("td", "succeeded")?;
        self.server.shell("blixard vm stop shop/db; blixard snapshot create shop/db before-import; blixard vm start shop/db")?;
        for (page, expected) in [
            ("vms", "ops/wiki"),
            ("vms/shop/api", " cores"),
            ("vms/shop/db/placement", "not eligible"),
            ("vms/shop/web-0/generations", "Restore"),
            ("deployments", "#3 rollback"),
            ("nodes", "leader"),
            ("volumes", "shop/db:data"),
            ("backups", "before-import"),
            ("domains", "http://shop.example.org"),
            ("tasks", "0 3 29 2 *"),
            ("events", "ops/backup"),
            ("audit", "deployment promote"),
            ("vms/shop/missing", "Not found"),
        ] {
            self.visit(page, expected)?;
            self.capture(page.rsplit('/').next().unwrap_or(page))?;
        }
        Ok(())
    }

    fn group_has_a_page_with_merged_logs(&self) -> anyhow::Result<()> {
        self.visit("groups", "ops/dns")?;
        self.capture("groups")?;
        self.visit("vms/shop/web", "3 of 3 healthy")?;
        self.browser.await_text(".facts a", "http://shop.example.org")?;
        self.server.run_ok(&["blixard", "vm", "stop", "shop/web-1"])?;
        self.browser.await_text(".heading .badge.warning", "2 of 3 healthy")?;
        self.server.run_ok(&["blixard", "vm", "start", "shop/web-1"])?;
        self.browser.click(".tabs a[href$='/logs']")?;
        self.browser.await_text("#log", HOSTILE)?;
        self.browser.await_true("!window.injected && !document.querySelector('main script')")?;
        let texts = |part| {
            format!("[...document.querySelectorAll('#log {part}')].map(one => one.title || one.innerText)")
        };
        self.browser.await_true(&format!("new Set({}).size == 3", texts("b")))?;
        self.browser.await_true(&format!("{0}.join() == {0}.sort().join()", texts("time")))?;
        self.capture("group-logs")
    }

    fn search_finds_labels_ports_and_domains(&self) -> anyhow::Result<()> {
        for search in ["app=storefront", "80", "shop.example"] {
            self.visit("vms", "ops/wiki")?;
            self.browser.press(&format!("/{search}"))?;
            self.browser.await_true(
                "[...document.querySelectorAll('tbody td:first-child')].map(one => one.innerText).join() \
                 == 'shop/web-0,shop/web-1,shop/web-2'",
            )?;
        }
        Ok(())
    }

    fn failed_fetches_and_builds_are_shown(&self) -> anyhow::Result<()> {
        let repository =
            r#"gitops.infra = { url = "https://127.0.0.1:1/infra.git"; user = "deployer"; }; users ="#;
        self.server.write("/srv/policy/flake.nix", POLICY.replace("users =", repository), 0o644)?;
        let build = format!("echo '{HOSTILE}'; exit 2");
        let broken = runners::write(self.server, &[Runner { build: &build, ..Runner::sleeper("broken") }])?;
        self.server.shell(&format!("blixard cluster apply /srv/policy; ! blixard deploy {broken}"))?;
        for (page, expected, name) in
            [("gitops", "cannot reach 127.0.0.1", "gitops"), ("builds/1", HOSTILE, "build")]
        {
            self.visit(page, expected)?;
            self.browser.await_true("!window.injected")?;
            self.capture(name)?;
        }
        self.server.shell("blixard gitops pause infra")?;
        self.visit("gitops", "Resume")?;
        self.capture("gitops-paused")
    }

    fn real_guest_has_a_root_shell_and_a_journal(&self) -> anyhow::Result<()> {
        fixture::deploy(self.server, Fixture::RealGuest)?;
        self.visit("vms/default/web/terminal", "Not connected")?;
        self.browser.click("#connect")?;
        self.browser.await_text("#terminal-status", "Connected")?;
        self.browser
            .press(&format!("logger -t shell \"$(id -un) wrote \"'{HOSTILE}'; echo uid-$(id -u){ENTER}"))?;
        self.browser.await_text("#terminal", "uid-0")?;
        self.visit("vms/default/web/logs", "Show journal")?;
        self.browser.click("#source button")?;
        self.browser.await_text("#log", &format!("shell: root wrote {HOSTILE}"))?;
        self.browser.await_true("!window.injected")?;
        self.capture("journal")?;
        self.server.shell("blixard vm delete default/web --confirm").map(drop)
    }

    fn teams_have_pages(&self) -> anyhow::Result<()> {
        self.server.run_ok(&["blixard", "token", "create", "admin", "--note", HOSTILE])?;
        for (page, expected) in [("tenants", "5 of 20"), ("secrets", "shop/web-2"), ("tokens", HOSTILE)] {
            self.visit(page, expected)?;
            self.browser.await_true(&format!(
                "!window.injected && !document.body.innerHTML.match(/{SECRET}|blx1/)"
            ))?;
            self.capture(page)?;
        }
        Ok(())
    }

    fn killed_host_turns_red(&self, host: &Host) -> anyhow::Result<()> {
        let is_red = r"(([red, green]) => red > 3 * green)(getComputedStyle(document.querySelector('#node-n3')).borderColor.match(/\d+/g))";
        self.browser.open("./")?;
        self.browser.await_true(&format!("(window.isSameDocument = true) && !{is_red}"))?;
        host.kill()?;
        self.browser.await_true(&format!("window.isSameDocument && {is_red}"))?;
        self.browser.await_text("#node-n3 .badge", "lost")?;
        self.capture("host-down")
    }

    fn page_recovers_from_outages(&self) -> anyhow::Result<()> {
        self.server.run_ok(&["systemctl", "stop", "blixardd"])?;
        self.browser.await_text("#pause", "Offline")?;
        self.browser.await_text("#offline:not([hidden])", "out of date")?;
        self.browser.await_text("#node-n3 .badge", "lost")?;
        self.server.run_ok(&["systemctl", "start", "blixardd"])?;
        self.browser.await_text("#pause", "Live")?;
        self.browser.await_true("window.isSameDocument && document.querySelector('#node-n1')")?;
        self.server.run_ok(&["systemctl", "stop", "ui"])?;
        self.browser.await_text("#offline:not([hidden])", "out of date")
    }

    /// Signs in on the way to a VM's page.
    fn sign_in(&self, user: &str) -> anyhow::Result<()> {
        let token = self.server.run_ok(&["blixard", "token", "create", user])?.trim().to_owned();
        self.visit(&format!("{WEB}/vms/shop/api"), "API token")?;
        self.capture("login")?;
        self.browser.press(&format!("{token}{ENTER}"))?;
        self.browser.await_text(".heading .badge", "healthy")
    }

    fn tokens_have_their_roles(&self) -> anyhow::Result<()> {
        self.sign_in("viewer")?;
        self.browser.await_true("!document.querySelector('[data-action], a[href$=terminal]')")?;
        self.visit("actions/stop/shop/api", "your roles do not allow")?;
        // The server refuses the request too. The form for signing out has this session's token.
        self.browser.evaluate(
            "Object.assign(document.querySelector('form.account'), { action: 'actions/stop/shop/api' }).submit()",
        )?;
        self.browser.await_text("main [role=alert]", "viewer is not allowed to do this")?;
        self.capture("refused")?;
        self.server.await_success("blixard audit --user viewer | grep shop/api | grep refused")?;
        self.server.shell("blixard vm list | grep shop/api | grep -w healthy")?;
        self.visit("vms/shop/api/terminal", "Not allowed")?;
        for page in ["vms/shop/api/logs", "vms/ops/wiki"] {
            self.visit(page, "not allowed")?;
        }
        self.visit("groups/shop/web/logs", "needs the role operator")?;
        self.visit("groups/ops/dns", "Not found")?;
        self.visit("tokens", "viewer in shop")?;
        self.browser.await_true("document.querySelectorAll('tbody tr').length == 1")?;
        self.browser.await_text("td[data-label='Last used'] time", "")?;
        self.capture("own-tokens")?;
        self.visit("tenants", "viewer")?;
        self.browser.await_true("document.querySelectorAll('tbody tr').length == 1")?;
        for page in
            ["./", "vms", "groups", "secrets", "nodes/n1", "deployments/1", "tasks", "events", "audit"]
        {
            self.browser.open(page)?;
            self.browser.await_true(
                "document.querySelector('#search') && !document.body.innerHTML.match(/ops.(dns|backup|smtp)/)",
            )?;
        }
        self.browser.click(".account button")?;
        self.browser.await_text("h1", "Sign in")?;

        self.sign_in("deployer")?;
        self.open_terminal("Connected")?;
        self.browser.press(&format!("echo answer-$((6 * 7)){ENTER}"))?;
        self.browser.await_text("#terminal", "answer-42")?;
        self.server
            .shell("blixard token revoke $(blixard token list | grep -w deployer | cut -d ' ' -f 1)")?;
        self.browser.await_text("#terminal-status", "Disconnected")?;
        self.visit("./", "the token was revoked")
    }
}
