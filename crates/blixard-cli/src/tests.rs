//! Tests of whole commands against a scripted fake daemon on a real socket.

mod cluster;
mod confirm;
mod daemon;
mod deploy;
mod errors;
mod explain;
mod filters;
mod gc;
mod help;
mod lock;
mod logs;
pub(crate) mod nix;
mod node;
mod packaging;
mod placement;
mod terminal;
mod unlisted;
mod upload;
mod vm;
mod volume;

use std::ffi::OsString;
use std::fmt;
use std::path::Path;

use crate::flake::Nix;
use crate::run::{Environment, run};
use daemon::Daemon;

/// The exit code and output of a command.
struct Run {
    code: u8,
    out: String,
    err: String,
}

impl fmt::Display for Run {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}", self.out)?;
        if !self.err.is_empty() {
            write!(to, "--- stderr\n{}", self.err)?;
        }
        write!(to, "--- exit {}", self.code)
    }
}

/// Runs `blixard` with whitespace-separated arguments.
async fn blixard(socket: &Path, nix: &Nix, words: &str) -> Run {
    let fixed = ["blixard".into(), "--socket".into(), socket.into()];
    let words = words.split_whitespace().map(OsString::from);
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let interrupt = Box::pin(std::future::pending());
    let environment =
        Environment { out: &mut out, err: &mut err, terminal: None, nix: nix.clone(), interrupt };
    let code = run(fixed.into_iter().chain(words), environment).await;
    Run { code, out: String::from_utf8(out).unwrap(), err: String::from_utf8(err).unwrap() }
}

impl Daemon {
    /// Runs `blixard` against this daemon.
    async fn blixard(&self, words: &str) -> Run {
        blixard(&self.socket(), &Nix::in_path(), words).await
    }
}
