//! Tests of whole commands against a scripted fake daemon on a real socket.
//!
//! They cover only what a transcript of `crates/blixardd/tests/transcripts/` cannot produce: interruptions, terminals,
//! broken streams, other versions, and states that last only a moment.

mod access;
mod cluster;
mod daemon;
mod deploy;
mod deploy_wait;
mod deployment;
mod doctor;
mod documented;
mod drain;
mod drain_volumes;
mod errors;
mod group;
mod guest;
mod help;
mod lock;
mod logs;
mod moves;
mod network;
mod nix;
mod node;
mod plan;
mod proxy;
mod reference;
mod restore;
mod rollback;
mod screen;
mod terminal;
mod top;
mod upload;
mod usage;
mod vm;
mod vm_change;
mod volume;
mod width;

use std::ffi::OsString;
use std::fmt;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use crate::context::{ContextsFile, RemoteAccess};
use crate::environment::Environment;
use crate::flake::Nix;
use crate::machine::{Disk, Machine};
use crate::run::run;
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

/// The tests' clock: 2025-11-24T00:00:00Z.
const NOW_MS: u64 = 1_763_942_400_000;

pub(crate) fn healthy_machine() -> Machine {
    Machine {
        boot_id: None,
        kvm: Ok(()),
        nix_version: Some("nix (Nix) 2.26.3\n".to_owned()),
        has_nix_daemon_socket: true,
        systemd_version: Some("systemd 257 (257.8-1)\n+PAM +AUDIT\n".to_owned()),
        cgroup_controllers: Some("cpuset cpu io memory pids\n".to_owned()),
        disks: vec![Disk { path: "/nix/store".into(), free_bytes: Some(20 << 30), free_inodes: None }],
        clock_synchronized: Some(true),
        platform: crate::machine::Platform { kernel: Some("6.12.1".to_owned()), ..Default::default() },
    }
}

/// An environment without terminals, in which waiting commands never poll.
fn environment<'a>(out: &'a mut dyn Write, err: &'a mut dyn Write) -> Environment<'a> {
    Environment {
        input: Box::new(std::io::empty()),
        input_is_terminal: false,
        out,
        err,
        out_file: None,
        out_terminal: None,
        err_terminal: None,
        now_ms: || NOW_MS,
        poll_interval: Duration::from_hours(1),
        probe: |_| Box::pin(async { healthy_machine() }),
        nix: Nix::in_path(),
        remote_access: RemoteAccess {
            contexts: ContextsFile(None),
            token: None,
            ssh: "false".into(),
            ssh_arguments: Vec::new(),
        },
        interrupt: Box::pin(std::future::pending()),
    }
}

/// Runs `blixard` with whitespace-separated arguments, after `adjust` has changed the environment.
async fn blixard_with(socket: &Path, words: &str, adjust: impl FnOnce(&mut Environment<'_>)) -> Run {
    let fixed = ["blixard".into(), "--socket".into(), socket.into()];
    let words = words.split_whitespace().map(OsString::from);
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let mut environment = environment(&mut out, &mut err);
    adjust(&mut environment);
    let code = run(fixed.into_iter().chain(words), environment).await;
    let err = String::from_utf8(err).unwrap();
    // The times of a deployment's stages vary.
    let err = err
        .split_inclusive('\n')
        .map(|line| if line.starts_with("took ") { "took …\n" } else { line })
        .collect();
    Run { code, out: String::from_utf8(out).unwrap(), err }
}

impl Run {
    fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap()
    }
}

impl Daemon {
    /// Runs `blixard` against this daemon.
    async fn blixard(&self, words: &str) -> Run {
        self.adjusted(words, |_| {}).await
    }

    async fn adjusted(&self, words: &str, adjust: impl FnOnce(&mut Environment<'_>)) -> Run {
        blixard_with(&self.socket(), words, adjust).await
    }

    async fn with_nix(&self, nix: &nix::FakeNix, words: &str) -> Run {
        self.adjusted(words, |environment| environment.nix = nix.nix()).await
    }

    /// Runs `blixard` so that it polls without a pause.
    async fn polling(&self, words: &str) -> Run {
        self.adjusted(words, |environment| environment.poll_interval = Duration::ZERO).await
    }
}

/// Output for which a test can wait.
struct Recorder(tokio::sync::watch::Sender<String>);

impl Write for Recorder {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.send_modify(|text| text.push_str(str::from_utf8(bytes).unwrap()));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
