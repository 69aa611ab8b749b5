//! Runs a VM's health checks over the host's network.

pub(crate) mod examiner;
mod round;

use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::health::{CheckFailure, CheckPass, HealthProbe};
use blixard_model::definition::{Check, CheckTarget, HttpOptions};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Take};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The most bytes of a response that a check reads.
const HEAD_MAX_BYTES: u64 = 64 * 1024;

/// Runs the TCP and HTTP health checks of VMs.
#[derive(Debug, Clone, Copy, Default)]
pub struct NetworkProbe;

#[async_trait]
impl HealthProbe for NetworkProbe {
    async fn check(&self, check: Check) -> Result<CheckPass, CheckFailure> {
        run(&check).await.map_err(|reason| CheckFailure { check: describe(&check.target), reason })
    }
}

fn describe(target: &CheckTarget) -> String {
    match target {
        CheckTarget::Tcp { address } => format!("tcp {address}"),
        CheckTarget::Http { address, path, host: None } => format!("http GET http://{address}{path}"),
        CheckTarget::Http { address, path, host: Some(host) } => {
            format!("http GET http://{address}{path} as {host}")
        }
        CheckTarget::Command { .. } => "command".to_owned(),
    }
}

async fn run(Check { target, options }: &Check) -> Result<CheckPass, String> {
    let deadline = Instant::now() + CHECK_TIMEOUT;
    match target {
        CheckTarget::Tcp { address } => before(deadline, connect(address)).await.map(|_| CheckPass::Answered),
        CheckTarget::Http { address, path, host } => {
            let request = request(path, host.as_ref().unwrap_or(address), options);
            let mut response = before(deadline, Response::to(address, &request)).await?;
            let status = response.status;
            if !options.accepts(status) {
                let expected = options.status.map(|expected| format!(", expected {expected}"));
                return Err(format!("status {status}{}", expected.unwrap_or_default()));
            }
            // The status alone decides, so the check also passes if the headers are late.
            let is_redirected = options.status.is_none()
                && !options.headers.keys().any(|name| name.is("x-forwarded-proto"))
                && (300..400).contains(&status)
                && timeout_at(deadline, response.has_https_location()).await == Ok(true);
            Ok(if is_redirected { CheckPass::RedirectedToHttps } else { CheckPass::Answered })
        }
        CheckTarget::Command { .. } => Err("only the guest agent runs commands".to_owned()),
    }
}

async fn before<T>(deadline: Instant, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let result = timeout_at(deadline, work).await;
    result.unwrap_or_else(|_| Err(format!("no response within {} s", CHECK_TIMEOUT.as_secs())))
}

async fn connect(address: &str) -> Result<TcpStream, String> {
    TcpStream::connect(address).await.map_err(|error| error.to_string())
}

/// HTTP/1.0 suffices, because no body is read.
fn request(path: &str, host: &str, options: &HttpOptions) -> String {
    let mut lines = vec![format!("GET {path} HTTP/1.0"), format!("Host: {host}")];
    if !options.headers.keys().any(|name| name.is("user-agent")) {
        lines.push("User-Agent: blixard".to_owned());
    }
    lines.extend(options.headers.iter().map(|(name, value)| format!("{name}: {value}")));
    lines.join("\r\n") + "\r\n\r\n"
}

/// A response whose status line has been read.
struct Response {
    status: u16,
    headers: BufReader<Take<TcpStream>>,
}

impl Response {
    async fn to(address: &str, request: &str) -> Result<Self, String> {
        let mut stream = connect(address).await?;
        stream.write_all(request.as_bytes()).await.map_err(|error| error.to_string())?;
        let mut headers = BufReader::new(stream.take(HEAD_MAX_BYTES));
        let mut line = Vec::new();
        headers.read_until(b'\n', &mut line).await.map_err(|error| error.to_string())?;
        let status = status_of(&line).ok_or("the response is not HTTP")?;
        Ok(Self { status, headers })
    }

    async fn has_https_location(&mut self) -> bool {
        loop {
            let mut line = Vec::new();
            if self.headers.read_until(b'\n', &mut line).await.is_err() || line.trim_ascii().is_empty() {
                return false;
            }
            if let Some(location) = line.to_ascii_lowercase().strip_prefix(b"location:") {
                return location.trim_ascii().starts_with(b"https://");
            }
        }
    }
}

fn status_of(answer: &[u8]) -> Option<u16> {
    let line = String::from_utf8_lossy(answer);
    let mut words = line.lines().next()?.split(' ');
    words.next()?.strip_prefix("HTTP/")?;
    words.next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Runs an HTTP check with these options against a server that sends `answer`. Also returns the request.
    async fn exchange(options: &str, answer: &str) -> (Result<CheckPass, String>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::with_capacity(1024);
            stream.read_buf(&mut request).await.unwrap();
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        };
        let target = CheckTarget::Http { address, path: "/healthz".into(), host: Some("a.test".into()) };
        let check = Check { target, options: serde_json::from_str(options).unwrap() };
        let (result, request) = tokio::join!(NetworkProbe.check(check), serve);
        (result.map_err(|failure| failure.reason), request)
    }

    async fn ask_server(answer: &str) -> Result<CheckPass, String> {
        exchange("{}", answer).await.0
    }

    #[tokio::test]
    async fn http_check_depends_only_on_status() {
        assert_eq!(ask_server("HTTP/1.1 204 No Content\r\n\r\n").await, Ok(CheckPass::Answered));
        assert_eq!(ask_server("HTTP/1.1 302 Found\r\n").await, Ok(CheckPass::Answered));
        assert_eq!(ask_server("HTTP/1.1 503 No\r\n\r\n").await, Err("status 503".into()));
        assert_eq!(ask_server("SSH-2.0-OpenSSH\r\n").await, Err("the response is not HTTP".into()));
        assert_eq!(ask_server("").await, Err("the response is not HTTP".into()));
    }

    #[tokio::test]
    async fn only_a_redirect_to_https_is_noted() {
        let late_location =
            format!("301 Moved\r\nSet-Cookie: {}\r\nLocation: https://a.test/", "a".repeat(12_000));
        let cases = [
            (late_location.as_str(), CheckPass::RedirectedToHttps),
            ("301 Moved\r\nDate: now\r\nLOCATION:  HTTPS://a.test/", CheckPass::RedirectedToHttps),
            ("302 Found\r\nLocation: /login", CheckPass::Answered),
            ("302 Found\r\n\r\nLocation: https://a.test/", CheckPass::Answered),
            ("201 Created\r\nLocation: https://a.test/", CheckPass::Answered),
        ];
        for (head, expected) in cases {
            assert_eq!(ask_server(&format!("HTTP/1.1 {head}\r\n\r\n")).await, Ok(expected), "{head}");
        }
    }

    #[tokio::test]
    async fn expected_status_is_the_only_one() {
        let redirect = "HTTP/1.1 301 Moved\r\nLocation: https://a.test/\r\n\r\n";
        assert_eq!(exchange(r#"{"status": 200}"#, redirect).await.0, Err("status 301, expected 200".into()));
        assert_eq!(exchange(r#"{"status": 301}"#, redirect).await.0, Ok(CheckPass::Answered));
        assert_eq!(exchange(r#"{"status": 401}"#, "HTTP/1.1 401 No\r\n").await.0, Ok(CheckPass::Answered));
    }

    #[tokio::test]
    async fn redirect_of_a_forwarded_request_comes_from_the_application() {
        let redirect = "HTTP/1.1 302 Found\r\nLocation: https://sign-in.test/\r\n\r\n";
        let (result, _) = exchange(r#"{"headers": {"X-Forwarded-Proto": "https"}}"#, redirect).await;
        assert_eq!(result, Ok(CheckPass::Answered));
    }

    #[tokio::test]
    async fn headers_are_sent_and_replace_the_user_agent() {
        let (_, request) = exchange(r#"{"headers": {"X-A": "b c", "user-agent": "d"}}"#, "").await;
        assert_eq!(request, "GET /healthz HTTP/1.0\r\nHost: a.test\r\nX-A: b c\r\nuser-agent: d\r\n\r\n");
    }

    #[tokio::test]
    async fn tcp_check_requires_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let check = Check::from(CheckTarget::Tcp { address });
        assert_eq!(NetworkProbe.check(check.clone()).await, Ok(CheckPass::Answered));
        drop(listener);
        assert!(NetworkProbe.check(check).await.is_err());
    }
}
