//! Boots and stops the node's system in its namespaces.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use crate::error::{Error, Result};
use crate::{machine, program};

const BOOT: &str = include_str!("boot.sh");
const LOG_LINES: usize = 20;

/// A directory in the container.
pub(crate) struct Mount {
    pub(crate) target: PathBuf,
    pub(crate) source: Source,
}

pub(crate) enum Source {
    /// A directory of the container's own root file system.
    Private,
    ReadOnly(PathBuf),
    Writable(PathBuf),
}

pub(crate) struct Layout<'a> {
    pub(crate) system: &'a Path,
    pub(crate) root: &'a Path,
    /// Whether `root` is only the mount point of a file system in memory.
    pub(crate) is_volatile: bool,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) log: PathBuf,
}

pub(crate) struct Container {
    /// The parent of the container's first process. If it is killed, so is the whole container.
    supervisor: Child,
    /// That first process's ID on the machine.
    pub(crate) init: u32,
    log: PathBuf,
}

impl Mount {
    fn words(self) -> [OsString; 3] {
        let (kind, source) = match self.source {
            Source::Private => ("private", PathBuf::new()),
            Source::ReadOnly(source) => ("ro", source),
            Source::Writable(source) => ("rw", source),
        };
        // The script reads the source below another root, where an absolute symlink would lead elsewhere.
        [kind.into(), source.canonicalize().unwrap_or(source).into(), self.target.into()]
    }
}

impl Container {
    /// Returns once the namespaces exist.
    pub(crate) async fn boot(layout: Layout<'_>) -> Result<Self> {
        let Layout { system, root, is_volatile, mounts, log } = layout;
        let mut command = program::command("setsid");
        command.args(machine::IN_SCOPE).args([
            "--expand-environment=no",
            "bash",
            "-c",
            BOOT,
            "boot.sh",
            "scope",
        ]);
        command.arg(system).arg(root).arg(if is_volatile { "memory" } else { "disk" });
        command.args(mounts.into_iter().flat_map(Mount::words)).stdout(Stdio::piped());
        command.stderr(File::create(&log).map_err(Error::file("create", &log))?);
        let mut supervisor = command.spawn().map_err(program::failed("systemd-run"))?;
        let mut line = String::new();
        if let Some(output) = supervisor.stdout.take() {
            BufReader::new(output).read_line(&mut line).await.map_err(program::failed("unshare"))?;
        }
        let init = line.trim().parse().map_err(|_| failure("did not start", &log))?;
        Ok(Self { supervisor, init, log })
    }

    /// Completes when the container ends, with the error to report if that was not requested.
    pub(crate) async fn ended(&mut self) -> Error {
        let _ = self.supervisor.wait().await;
        failure("has stopped", &self.log)
    }

    /// The error for a daemon that does not answer, with the end of its journal.
    pub(crate) async fn timeout_error(&self) -> Error {
        let mut journal = program::command("journalctl");
        journal.arg(format!("--directory=/proc/{}/root/var/log/journal", self.init));
        journal.args(["--unit=blixardd", "--output=cat", "--lines=10"]);
        match program::output(&mut journal).await {
            Ok(lines) if !lines.is_empty() => {
                Error::Node { what: "does not answer", log: last_lines(&lines) }
            }
            _ => failure("does not answer", &self.log),
        }
    }

    /// Shuts the system down, and its guests with it.
    pub(crate) async fn power_off(&mut self) {
        self.end_with("RTMIN+4").await;
    }

    /// Sends a signal to the first process, and waits for the container's end.
    pub(crate) async fn end_with(&mut self, signal: &str) {
        if matches!(self.supervisor.try_wait(), Ok(None)) {
            let mut kill = program::command("kill");
            if program::output(kill.args(["-s", signal, &self.init.to_string()])).await.is_ok() {
                let _ = self.supervisor.wait().await;
            }
        }
    }
}

fn failure(what: &'static str, log: &Path) -> Error {
    Error::Node { what, log: last_lines(&fs::read(log).unwrap_or_default()) }
}

fn last_lines(log: &[u8]) -> String {
    let log = String::from_utf8_lossy(log);
    let lines: Vec<_> = log.lines().filter(|line| !line.is_empty()).collect();
    let last = lines.iter().skip(lines.len().saturating_sub(LOG_LINES)).map(|line| format!("  {line}"));
    last.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Machine;

    async fn boot(machine: &Machine, mounts: Vec<Mount>) -> Result<Container> {
        let log = machine.path("boot.log");
        let layout = Layout {
            system: Path::new("/system"),
            root: Path::new("/root"),
            is_volatile: false,
            mounts,
            log,
        };
        Container::boot(layout).await
    }

    #[tokio::test]
    async fn symlink_is_resolved_before_it_is_mounted() {
        let machine = Machine::new();
        std::os::unix::fs::symlink(machine.path("flake"), machine.path("link")).unwrap();
        let mount = Mount { target: "/srv".into(), source: Source::ReadOnly(machine.path("link")) };
        assert_eq!(boot(&machine, vec![mount]).await.unwrap().init, 4242);
        let arguments = format!("boot.sh scope /system /root disk ro {} /srv", machine.text("flake"));
        assert!(machine.calls("setsid")[0].ends_with(&arguments));
    }

    #[tokio::test]
    async fn failed_boot_shows_the_last_twenty_lines_of_its_log() {
        let machine = Machine::new();
        machine.program("setsid", "seq 25 >&2; echo >&2; exit 1");
        let error = boot(&machine, Vec::new()).await.err().unwrap().to_string();
        assert!(error.starts_with("the private node did not start:\n  6\n  7\n"), "{error}");
        assert!(error.ends_with("\n  25"), "{error}");
    }

    #[tokio::test]
    async fn timeout_shows_the_daemons_journal_or_else_the_boot_log() {
        let machine = Machine::new();
        machine.program("setsid", "echo booting >&2; echo 4242");
        let container = boot(&machine, Vec::new()).await.unwrap();
        assert_eq!(
            container.timeout_error().await.to_string(),
            "the private node does not answer:\n  booting"
        );
        machine.program("journalctl", "echo 'invalid key'");
        let error = container.timeout_error().await;
        assert_eq!(error.to_string(), "the private node does not answer:\n  invalid key");
    }
}
