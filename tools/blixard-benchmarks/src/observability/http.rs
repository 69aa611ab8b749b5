//! Timed HTTP requests with curl, on this machine or on a test host.

use std::process::Command;

use anyhow::{Context as _, ensure};
use blixard_e2e::host::Host;
use blixard_e2e::step;

pub(super) struct Client<'a> {
    /// `None` for this machine.
    pub(super) host: Option<&'a Host>,
    pub(super) origin: &'a str,
    /// The path of the cookie jar.
    pub(super) cookies: &'a str,
}

pub(super) struct Page {
    pub(super) body: String,
    /// From the start of a new connection until the last byte.
    pub(super) took_ms: f64,
}

impl Client<'_> {
    pub(super) fn log_in(&self, token: &str) -> anyhow::Result<()> {
        let (origin, form) = (format!("Origin: {}", self.origin), format!("token={token}"));
        self.curl("/login", &["--header", &origin, "--data-urlencode", &form, "--cookie-jar", self.cookies])
            .map(drop)
    }

    pub(super) fn get(&self, path: &str) -> anyhow::Result<Page> {
        let output =
            self.curl(path, &["--cookie", self.cookies, "--write-out", "\n%{http_code} %{time_total}"])?;
        let (body, result) = output.rsplit_once('\n').context("curl printed no result")?;
        let (status, seconds) = result.split_once(' ').context("curl printed no time")?;
        ensure!(status == "200", "{path} returned status {status}");
        Ok(Page { body: body.to_owned(), took_ms: seconds.parse::<f64>()? * 1000.0 })
    }

    fn curl(&self, path: &str, options: &[&str]) -> anyhow::Result<String> {
        let url = format!("{}{path}", self.origin);
        let arguments = [&["-fsS", "--noproxy", "*", "--max-time", "30", &url], options].concat();
        match self.host {
            Some(host) => host.run_ok(&[&["curl"], arguments.as_slice()].concat()),
            None => step::output(Command::new("curl").args(arguments)),
        }
    }
}
