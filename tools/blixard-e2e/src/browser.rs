//! Headless Chromium, driven through WebDriver. It runs in a test host's network namespace, so it reaches nothing else.

use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::host::Host;
use crate::wait::{self, Seen};
use crate::{image, process};

const DRIVER: &str = "http://127.0.0.1:9515";
const LIMIT: Duration = Duration::from_mins(1);

/// WebDriver's codes for keys that are not characters.
pub(crate) const ENTER: char = '\u{e007}';
pub(crate) const TAB: char = '\u{e004}';

pub(crate) struct Browser<'a> {
    host: &'a Host,
    driver: Child,
    session: String,
    _home: tempfile::TempDir,
}

impl<'a> Browser<'a> {
    /// Installs Chromium on this machine if it is missing.
    pub(crate) fn install() -> anyhow::Result<()> {
        image::install_programs(&[("chromium", "chromium"), ("chromedriver", "chromium-driver")], &mut |_| ())
    }

    pub(crate) fn start(host: &'a Host) -> anyhow::Result<Self> {
        let network = format!("--net={}", host.see("/proc/1/ns/net")?.display());
        // In a PID namespace of their own, all of the browser's processes end with this one.
        let contained = ["setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--mount-proc", "--kill-child"];
        let argv = [&["nsenter", &network], &contained[..], &["chromedriver", "--port=9515"]].concat();
        let home = tempfile::tempdir()?;
        let mut command = process::command(&argv)?;
        command
            .env("HOME", home.path())
            .env("TMPDIR", home.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let driver = command.spawn().context("cannot start chromedriver")?;
        let mut browser = Self { host, driver, session: format!("{DRIVER}/session"), _home: home };
        host.await_success(&format!("curl -fsS {DRIVER}/status"))?;
        // Test hosts need root, as which Chromium does not start with its sandbox.
        let args = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-proxy-server",
            "--disable-component-update",
            "--hide-scrollbars",
        ];
        let wanted =
            json!({ "goog:chromeOptions": { "args": args }, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let created = browser.post("", &json!({ "capabilities": { "alwaysMatch": wanted } }))?;
        browser.session +=
            &format!("/{}", created.get("sessionId").and_then(Value::as_str).context("no session")?);
        Ok(browser)
    }

    fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let argv = ["curl", "-sS", "--json", "@-", &format!("{}{path}", self.session)];
        let response: Value =
            serde_json::from_str(&self.host.run_within(LIMIT, &argv, body.to_string().as_bytes())?.ok()?)?;
        let value = response.get("value").cloned().unwrap_or_default();
        ensure!(value.get("error").is_none(), "{path} {body}: {}", value.get("message").unwrap_or(&value));
        Ok(value)
    }

    fn devtools(&self, command: &str, parameters: &Value) -> anyhow::Result<Value> {
        self.post("/goog/cdp/execute", &json!({ "cmd": command, "params": parameters }))
    }

    /// Loads a URL, which may be relative to the base of the current page.
    pub(crate) fn open(&self, url: &str) -> anyhow::Result<()> {
        let url = self.evaluate(&format!("new URL({}, document.baseURI).href", json!(url)))?;
        self.post("/url", &json!({ "url": url })).map(drop)
    }

    /// Loads a URL in the background, and waits until the URLs of two tabs contain `destination`.
    pub(crate) fn open_second_tab(&self, url: &str, destination: &str) -> anyhow::Result<()> {
        self.devtools("Target.createTarget", &json!({ "url": url, "background": true }))?;
        wait::until("the second tab", LIMIT, || {
            let listed = self.devtools("Target.getTargets", &json!({}))?;
            let tabs = listed.get("targetInfos").and_then(Value::as_array).into_iter().flatten();
            let urls = tabs.filter_map(|tab| tab.get("url")?.as_str());
            let arrived = urls.filter(|url| url.contains(destination)).count();
            Ok(if arrived == 2 { Seen::Done(()) } else { Seen::Instead(listed.to_string()) })
        })
    }

    pub(crate) fn evaluate(&self, expression: &str) -> anyhow::Result<Value> {
        self.post("/execute/sync", &json!({ "script": format!("return {expression}"), "args": [] }))
    }

    /// Waits until a JavaScript expression is true.
    pub(crate) fn await_true(&self, expression: &str) -> anyhow::Result<()> {
        wait::until(expression, LIMIT, || {
            // An evaluation fails if the page is replaced during it.
            Ok(match self.evaluate(&format!("Boolean({expression}) || document.body.innerText")) {
                Ok(Value::Bool(true)) => Seen::Done(()),
                other => Seen::Instead(format!("{other:?}")),
            })
        })
    }

    /// Waits until an element that matches `selector` shows `text`.
    pub(crate) fn await_text(&self, selector: &str, text: &str) -> anyhow::Result<()> {
        let (selector, text) = (json!(selector), json!(text));
        self.await_true(&format!(
            "[...document.querySelectorAll({selector})].some(one => one.innerText.includes({text}))"
        ))
    }

    /// Waits for an element, and clicks it.
    pub(crate) fn click(&self, selector: &str) -> anyhow::Result<()> {
        self.await_text(selector, "")?;
        let found = self.post("/element", &json!({ "using": "css selector", "value": selector }))?;
        let id =
            found.as_object().and_then(|element| element.values().next()?.as_str()).context("no element")?;
        self.post(&format!("/element/{id}/click"), &json!({})).map(drop)
    }

    /// Types into the element that has the focus.
    pub(crate) fn press(&self, keys: &str) -> anyhow::Result<()> {
        let events = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })));
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": events.collect::<Vec<_>>() });
        self.post("/actions", &json!({ "actions": [keyboard] })).map(drop)
    }

    /// Sets the size of the window, and the colour scheme `light` or `dark`.
    pub(crate) fn emulate(&self, width: u32, height: u32, scheme: &str) -> anyhow::Result<()> {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &size)?;
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", &media).map(drop)
    }

    pub(crate) fn screenshot(&self, file: &Path) -> anyhow::Result<()> {
        let captured = self.devtools("Page.captureScreenshot", &json!({}))?;
        let encoded = captured.get("data").and_then(Value::as_str).context("no screenshot")?;
        Ok(std::fs::write(file, data_encoding::BASE64.decode(encoded.as_bytes())?)?)
    }

    /// Exceptions and violations of the content security policy so far.
    pub(crate) fn errors(&self) -> anyhow::Result<Vec<Value>> {
        let log: Vec<Value> = serde_json::from_value(self.post("/se/log", &json!({ "type": "browser" }))?)?;
        Ok(log
            .into_iter()
            .filter(|entry| entry.get("source").is_none_or(|source| source != "network"))
            .collect())
    }
}

impl Drop for Browser<'_> {
    fn drop(&mut self) {
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
