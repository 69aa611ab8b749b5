//! Runs `ip`, `nft`, `ss`, `tc` and `wg`.

use std::io::ErrorKind;
use std::process::Stdio;
use std::time::Duration;

use blixard_core::ports::host_network::HostNetworkError;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Child;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a command whose arguments contain no spaces, with pipes. Dropping the child kills it.
#[allow(clippy::disallowed_methods, reason = "this is the adapter's one wrapper around processes")]
fn spawn(line: &str) -> Result<Child, HostNetworkError> {
    let mut words = line.split(' ');
    let program = words.next().unwrap_or_default();
    let mut command = tokio::process::Command::new(program);
    command.args(words).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().map_err(|cause| match cause.kind() {
        ErrorKind::NotFound => {
            HostNetworkError(format!("the cluster network needs `{program}`: install {}", package(program)))
        }
        _ => failure(line, &cause),
    })
}

pub(crate) fn failure(line: &str, reason: &dyn std::fmt::Display) -> HostNetworkError {
    HostNetworkError(format!("`{line}` failed: {reason}"))
}

/// Runs a command to its end, and returns its output.
pub(crate) async fn run(line: &str, input: &str) -> Result<String, HostNetworkError> {
    let failed = |reason: &dyn std::fmt::Display| failure(line, reason);
    let mut child = spawn(line)?;
    let stdin = child.stdin.take();
    let feed = async {
        if let Some(mut stdin) = stdin {
            // If the program stops reading, its exit status has the cause.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let finished = tokio::time::timeout(TIMEOUT, async { tokio::join!(feed, child.wait_with_output()).1 });
    let output = finished.await.map_err(|cause| failed(&cause))?.map_err(|cause| failed(&cause))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("no message")));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

fn package(program: &str) -> &'static str {
    match program {
        "nft" => "nftables",
        "wg" => "wireguard-tools",
        _ => "iproute2",
    }
}
