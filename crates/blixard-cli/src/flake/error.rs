//! Why a flake cannot be locked or read, and the hint for each cause.

use std::io;
use std::path::PathBuf;

use blixard_api::view::lines;
use blixard_model::{HashError, StorePath, StorePathError};

use super::plain_directory::CleanCopy;
use crate::error::{ErrorKind, Failure};

/// A failure to lock a flake or to read one of its sources.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("cannot start `{program}`")]
    Start { program: &'static str, source: io::Error },
    #[error("`{command}` failed\n{}", indented(stderr))]
    Failed { command: String, stderr: String },
    #[error("Nix cannot fetch it on this machine either\n{}", indented(stderr))]
    Fetch { stderr: String },
    #[error("cannot parse the output of `{command}`")]
    Json { command: &'static str, source: serde_json::Error },
    #[error("cannot read the output of `{command}`")]
    Read { command: String, source: io::Error },
    #[error("Nix returned an invalid store path for the flake")]
    Path(#[source] StorePathError),
    #[error("Nix returned an invalid hash for the flake")]
    Hash(#[source] HashError),
    #[error("Nix stored an input of the flake at {found} instead of {wanted}")]
    Moved { found: String, wanted: StorePath },
    #[error("the flake changed while it was being read")]
    Changed,
    #[error("cannot serialize the lock file")]
    Lock(#[source] serde_json::Error),
    #[error("cannot read {} for the flake", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error(
        "other users may not read {}{}, but without Git, Nix would copy it to the store, where every user can",
        path.display(),
        if *others == 0 { String::new() } else { format!(" (and {others} more)") }
    )]
    Private { path: PathBuf, others: usize },
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        let hint = match &error {
            LockError::Start { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                Some("`blixard deploy` needs Nix; install it or add it to PATH")
            }
            LockError::Failed { stderr, .. } => hint_for(stderr),
            LockError::Fetch { stderr } if stderr.contains("mismatch") => Some(
                "the input has changed since it was locked; `nix flake update INPUT` locks its new content",
            ),
            LockError::Fetch { .. } => Some(
                "check the input's URL and your credentials (SSH key, netrc, `access-tokens`), or replace it with `--override-input`",
            ),
            LockError::Moved { .. } => Some("run `nix flake update` to lock the inputs again"),
            LockError::Private { .. } => Some(
                "move it out of the directory, or run `git init` and add only the sources; if it may be public, run `chmod a+rX` on it",
            ),
            LockError::Directory { source, .. } if source.kind() == io::ErrorKind::InvalidData => {
                Some("save it as UTF-8")
            }
            LockError::Changed => Some("nothing was uploaded; deploy again"),
            _ => None,
        };
        Self::new(ErrorKind::Flake, error).optional_hint(hint)
    }
}

pub(super) fn in_original(error: LockError, copy: &CleanCopy) -> LockError {
    match error {
        LockError::Failed { command, stderr } => {
            LockError::Failed { command: copy.in_original(&command), stderr: copy.in_original(&stderr) }
        }
        other => other,
    }
}

/// Hints for common Nix errors.
fn hint_for(stderr: &str) -> Option<&'static str> {
    let has = |text: &str| stderr.contains(text);
    if reports_daemon_denied(stderr) {
        return Some("this user may not use the Nix daemon; on Debian, add it to the group `nix-users`");
    }
    if has("getting status of ") {
        return Some("check that the path exists, is readable and contains a flake.nix");
    }
    if has("' is unsupported") || has("is not a valid URL") || has("in the flake registries") {
        return Some(
            "a flake reference is a path (`./NAME`, including the `./`), `github:OWNER/REPOSITORY` or \
             `git+ssh://…`",
        );
    }
    if has("flake.nix' does not exist")
        || has("is not tracked by Git")
        || has("not find a flake.nix")
        || has("not part of a flake")
    {
        return Some(
            "check that flake.nix exists; in a git repository it must be tracked: `git add flake.nix`",
        );
    }
    if has("not owned by current user") {
        return Some(
            "run it as the owner of the repository, or trust it: `git config --global --add safe.directory PATH`",
        );
    }
    if has("cannot connect to socket") {
        return Some("check that the Nix daemon is running: `systemctl status nix-daemon.socket`");
    }
    None
}

/// Indents Nix's output and removes its `error:` prefixes, so that it reads as part of our error.
fn indented(stderr: &str) -> String {
    let lines = lines(stderr).map(|line| match line.strip_prefix("error: ") {
        Some(words) => format!("  {words}"),
        None => format!("  {line}"),
    });
    lines.collect::<Vec<_>>().join("\n").trim_end().to_owned()
}

/// Whether this user may not connect to the Nix daemon, which is the only writer of the system store.
pub(super) fn is_daemon_denied(error: &LockError) -> bool {
    matches!(error, LockError::Failed { stderr, .. } if reports_daemon_denied(stderr))
}

/// Whether Nix's error output says that access to nix-daemon's socket was denied. Nix 2.26 has the path in single
/// quotes, 2.34 in double ones.
fn reports_daemon_denied(stderr: &str) -> bool {
    stderr.replace('"', "'").contains("daemon-socket/socket': Permission denied")
}
