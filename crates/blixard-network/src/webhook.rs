//! Implements [`Webhook`] with curl in a sandbox.
//!
//! The URL is a credential, so curl reads it from standard input, and errors are built from numbers alone.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::sync::Arc;

use blixard_core::notify::message::Message;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::sandbox::{Access, Input, Limits, Network, ProgramEnd, Sandbox, SandboxedProgram};
use blixard_core::ports::webhook::Webhook;
use rustix::fs::{MemfdFlags, memfd_create};

use crate::command::find;

const LIMITS: Limits = Limits {
    time_ms: 15_000,
    memory_max: 256 << 20,
    tasks_max: 16,
    stdout_max: 1 << 10,
    stderr_max: 64 << 10,
};
const OPTIONS: &str = "--disable --silent --globoff --proto =http,https --max-time 10 --output /dev/null \
    --user-agent blixard --write-out %{http_code} --config -";
/// The variables that curl inherits from the daemon.
const INHERITED: [&str; 7] =
    ["http_proxy", "https_proxy", "HTTPS_PROXY", "all_proxy", "no_proxy", "NO_PROXY", "NIX_SSL_CERT_FILE"];

pub struct Curl {
    sandbox: Arc<dyn Sandbox>,
    /// In the form of `PATH`.
    path: String,
}

/// A string in curl's configuration.
fn quoted(text: &str) -> String {
    format!(
        "\"{}\"",
        text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").replace('\r', r"\r")
    )
}

fn configuration(url: &str, message: Option<&Message>) -> Result<String, String> {
    let is_url = ["https://", "http://"].iter().any(|scheme| url.starts_with(scheme))
        && !url.contains(|char: char| char.is_whitespace() || char.is_control());
    if !is_url {
        return Err("the secret is not one URL that begins with https:// or http://".to_owned());
    }
    let post = message.map(|Message { content_type, body }| {
        format!(
            "header = \"Content-Type: {content_type}\"\nheader = \"Expect:\"\ndata-raw = {}\n",
            quoted(body)
        )
    });
    Ok(format!("url = {}\n{}", quoted(url), post.unwrap_or_default()))
}

/// `code` is one of curl's exit codes, and `status` that of HTTP.
fn outcome(code: i32, status: &str) -> Result<(), String> {
    let status: u16 = status.trim().parse().unwrap_or(0);
    let problem = match (code, status) {
        // A response that is cut off still means that the receiver has the message.
        (_, 200..=299) => return Ok(()),
        (_, 300..=399) => {
            format!("the receiver redirects (HTTP {status}); put the final URL into the secret")
        }
        (_, 401 | 403) => {
            format!("the receiver rejected the credential in the URL (HTTP {status}); replace the secret")
        }
        (_, 404 | 410) => format!("the receiver does not know the URL (HTTP {status}); replace the secret"),
        (_, 400 | 415 | 422) => format!("the receiver rejected the message (HTTP {status}); check `format`"),
        (_, 405..) => format!("the receiver responded with HTTP {status}; check its logs"),
        (3, _) => "the secret is not a valid URL".to_owned(),
        (6, _) => "the receiver's host name does not resolve; check the URL in the secret".to_owned(),
        (7, _) => {
            "cannot connect to the receiver; check that it runs, and that the servers can reach it".to_owned()
        }
        (28, _) => "the receiver did not respond within 10 s; check that it runs".to_owned(),
        (35 | 60, _) => {
            "cannot verify the receiver's TLS certificate; check the servers' certificate authorities"
                .to_owned()
        }
        _ => format!("the request failed with exit code {code} of curl (HTTP {status}); see `man curl`"),
    };
    Err(problem)
}

fn in_memory(text: &str) -> io::Result<Input> {
    let mut file = File::from(memfd_create("webhook", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(Input(Arc::new(file.into())))
}

impl Curl {
    #[must_use]
    pub fn new(sandbox: Arc<dyn Sandbox>, path: String) -> Self {
        Self { sandbox, path }
    }

    async fn request(&self, url: &str, message: Option<&Message>) -> Result<(), String> {
        let input =
            in_memory(&configuration(url, message)?).map_err(|error| format!("cannot run curl: {error}"))?;
        let curl = find(&self.path, "curl")
            .ok_or("curl is not installed; install the package curl on every server")?;
        let inherited =
            INHERITED.into_iter().filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?)));
        let program = SandboxedProgram {
            purpose: "webhook",
            argv: std::iter::once(curl).chain(OPTIONS.split(' ').map(str::to_owned)).collect(),
            environment: inherited.collect(),
            files: BTreeMap::new(),
            groups: Vec::new(),
            network: Network::Host,
            limits: LIMITS,
            access: Access { input: Some(input), ..Access::default() },
        };
        let output = self
            .sandbox
            .run(program, &mut |_| {})
            .await
            .map_err(|error| format!("cannot run curl: {error}"))?;
        match output.end {
            ProgramEnd::Exited(code) => outcome(code, &String::from_utf8_lossy(&output.stdout)),
            ProgramEnd::Killed(signal) => Err(format!("curl was killed by signal {signal}")),
        }
    }
}

impl Webhook for Curl {
    fn send<'a>(&'a self, url: &'a str, message: Option<&'a Message>) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(self.request(url, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_and_body_cannot_add_an_option() {
        let message = Message { content_type: "text/plain", body: "@/etc/passwd\"\noutput = \\x".to_owned() };
        let text = configuration("https://a.test/\"b", Some(&message)).unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!((lines[0], lines.len()), (r#"url = "https://a.test/\"b""#, 4));
        assert_eq!(lines[3], r#"data-raw = "@/etc/passwd\"\noutput = \\x""#);
        for url in ["file:///etc/passwd", "https://a.test/\noutput = x", "a.test", ""] {
            assert!(configuration(url, None).unwrap_err().starts_with("the secret is not one URL"), "{url}");
        }
    }

    #[test]
    fn only_a_successful_status_is_a_delivery() {
        assert_eq!((outcome(0, "204"), outcome(28, "200")), (Ok(()), Ok(())));
        let cases = [
            (0, "302", "redirects"),
            (0, "403", "credential"),
            (0, "500", "HTTP 500"),
            (28, "000", "within 10 s"),
        ];
        for (code, status, cause) in cases {
            assert!(outcome(code, status).unwrap_err().contains(cause), "{status}");
        }
    }
}
