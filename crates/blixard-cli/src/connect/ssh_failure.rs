//! Derives the cause and the fix of a failed SSH connection from the exit code and the messages of `ssh`. Pure.

use blixard_api::view::lines;

use crate::context::SshUrl;
use crate::error::{ErrorKind, Failure};

/// The exit code of `ssh` for its own errors. Any other code comes from the remote command.
const SSH_ERROR: i32 = 255;

pub(super) fn diagnose(url: &SshUrl, code: Option<i32>, stderr: &str) -> Failure {
    let (host, login) = (&url.host, url.login_command());
    let messages: Vec<String> = lines(stderr).filter(|line| !line.trim().is_empty()).collect();
    let find = |text: &str| messages.iter().rev().find(|line| line.contains(text)).cloned();
    let unreachable = |cause: String| Failure::new(ErrorKind::Unreachable, cause);
    let denied = |cause: String| Failure::new(ErrorKind::Permission, cause);
    // The proxy's error and its cause, without their labels.
    let proxy_error = || {
        let parts = messages
            .iter()
            .filter_map(|line| line.strip_prefix("error: ").or(line.strip_prefix("caused by: ")));
        parts.collect::<Vec<_>>().join(": ")
    };
    match code {
        Some(SSH_ERROR) => {
            if find("HOST IDENTIFICATION HAS CHANGED").is_some() {
                denied(format!("the host key of {host} has changed"))
                    .hint(format!("run `{login}` for details, and verify the new key before you accept it"))
            } else if let Some(line) = find("Host key verification failed") {
                denied(line).hint(format!(
                    "run `{login}` once to verify the host key, or add it to ~/.ssh/known_hosts"
                ))
            } else if let Some(line) = find("Permission denied (").or_else(|| find("authentication failures"))
            {
                denied(line).hint(format!("check the user name and your key: `{login}` must succeed"))
            } else if let Some(line) = find("Could not resolve hostname") {
                unreachable(line).hint("check the host name in `blixard context list`")
            } else {
                let line = find("ssh: ").or_else(|| messages.last().cloned());
                unreachable(line.unwrap_or_else(|| "ssh failed without a message".to_owned()))
                    .hint(format!("check that {host} is up and runs sshd: `{login}` must succeed"))
            }
        }
        Some(127) => unreachable(format!("blixard was not found on {host}"))
            .hint("use a node of the cluster, or link its blixard into /usr/local/bin"),
        Some(2) if find("'proxy'").is_some() => {
            unreachable(format!("blixard on {host} is too old for remote access"))
                .hint(format!("upgrade Blixard on {host}"))
        }
        Some(3) if find("blixardd").is_some() => unreachable(proxy_error())
            .hint(format!("check that the daemon is running: `{login} systemctl status blixardd`")),
        Some(4) if find("blixardd").is_some() => denied(proxy_error())
            .hint(format!("add the account to the group `blixard` on {host}, or log in as root")),
        _ => {
            let status = code.map_or_default(|code| format!(" (exit code {code})"));
            let last = messages.last().map_or_default(|line| format!(": {line}"));
            unreachable(format!("`blixard proxy` did not start on {host}{status}{last}"))
                .hint(format!("check that the account can run commands: `{login} blixard version`"))
        }
    }
}
