//! Implements [`Webhook`] with curl in a sandbox.
//!
//! The URL is a credential, so curl reads it from standard input, and errors are built from numbers alone.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::notify::message::Message;
use blixard_core::ports::sandbox::{Access, Input, Limits, Network, ProgramEnd, SandboxedProgram};
use blixard_core::ports::webhook::{Webhook, WebhookError};
use blixard_core::secret::formats;
use blixard_launcher::Launcher;
use rustix::fs::{MemfdFlags, memfd_create};

const LIMITS: Limits = Limits {
    time_ms: 15_000,
    memory_max: 256 << 20,
    tasks_max: 16,
    stdout_max: 1 << 10,
    stderr_max: 64 << 10,
};
const OPTIONS: &str = "--disable --silent --globoff --proto =http,https --max-time 10 --output /dev/null \
    --user-agent blixard --write-out %{http_code} --config -";

pub struct Curl(pub Launcher);

/// A string in curl's configuration.
fn quoted(text: &str) -> String {
    let escaped = text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").replace('\r', r"\r");
    format!("\"{escaped}\"")
}

fn configuration(url: &str, message: Option<&Message>) -> Result<String, WebhookError> {
    let url = formats::url(url.as_bytes()).map_err(|_| WebhookError::InvalidUrl)?;
    let post = message.map(|Message { content_type, body }| {
        let body = quoted(body);
        format!("header = \"Content-Type: {content_type}\"\nheader = \"Expect:\"\ndata-raw = {body}\n")
    });
    Ok(format!("url = {}\n{}", quoted(url), post.unwrap_or_default()))
}

/// `code` is one of curl's exit codes, and `status` that of HTTP.
fn outcome(code: i32, status: &str) -> Result<(), WebhookError> {
    let status: u16 = status.trim().parse().unwrap_or(0);
    let problem = match (code, status) {
        // A response that is cut off still means that the receiver has the message.
        (_, 200..=299) => return Ok(()),
        (_, 300..=399) => WebhookError::Redirect(status),
        (_, 401 | 403) => WebhookError::Credential(status),
        (_, 404 | 410) => WebhookError::UnknownUrl(status),
        (_, 400 | 415 | 422) => WebhookError::Format(status),
        (_, 405..) => WebhookError::Status(status),
        (3, _) => WebhookError::InvalidUrl,
        (6, _) => WebhookError::Unresolved,
        (7, _) => WebhookError::Unreachable,
        (28, _) => WebhookError::Timeout,
        (35 | 60, _) => WebhookError::Certificate,
        _ => WebhookError::Other { code, status },
    };
    Err(problem)
}

fn in_memory(text: &str) -> io::Result<Input> {
    let mut file = File::from(memfd_create("webhook", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(Input(Arc::new(file.into())))
}

#[async_trait]
impl Webhook for Curl {
    async fn send(&self, url: &str, message: Option<&Message>) -> Result<(), WebhookError> {
        let failed = |reason| WebhookError::Program { reason };
        let input = in_memory(&configuration(url, message)?).map_err(|error| failed(error.to_string()))?;
        let curl = self.0.find("curl").ok_or(WebhookError::NotInstalled)?;
        let argv = std::iter::once(curl).chain(OPTIONS.split(' ').map(str::to_owned)).collect();
        let access = Access { input: Some(input), ..Access::default() };
        let program =
            SandboxedProgram { network: Network::Host, access, ..self.0.command("webhook", argv, LIMITS) };
        let output =
            self.0.run(program, &[], &mut |_| {}).await.map_err(|error| failed(error.to_string()))?;
        match output.end {
            ProgramEnd::Exited(code) => outcome(code, &String::from_utf8_lossy(&output.stdout)),
            ProgramEnd::Killed(signal) => Err(failed(format!("it was killed by signal {signal}"))),
        }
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
            let error = configuration(url, None).unwrap_err();
            assert!(error.to_string().starts_with("the secret is not one URL"), "{url}");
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
            assert!(outcome(code, status).unwrap_err().to_string().contains(cause), "{status}");
        }
    }
}
