//! Runs a Nix command in a sandbox.
//!
//! The `nix` process gets the Nix daemon's socket, a private home directory and a heap limit. An implementation of the
//! `Sandbox` trait isolates it.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;

use blixard_core::ports::nix::NixCommandError;
use blixard_core::ports::sandbox::{
    Access, LimitReached, Limits, Network, ProgramEnd, Sandbox, SandboxError, SandboxedProgram,
};
use blixard_launcher::Launcher;

use super::{Finished, LineSplitter, NixCommand};
use crate::memory;

/// Where nix-daemon listens.
const DAEMON_SOCKET_DIR: &str = "/nix/var/nix/daemon-socket";

/// The sandbox settings and limits of a Nix client.
#[derive(Debug, Clone)]
pub(crate) struct SandboxProfile {
    pub(crate) sandbox: Arc<dyn Sandbox>,
    pub(crate) purpose: &'static str,
    pub(crate) network: Network,
    /// A Nix configuration file in addition to the system's.
    pub(crate) conf: Option<PathBuf>,
    pub(crate) limits: Limits,
    pub(crate) access: Access,
}

impl SandboxProfile {
    pub(crate) fn launcher(&self) -> Launcher {
        Launcher::new(Arc::clone(&self.sandbox))
    }
}

impl NixCommand {
    /// Like [`NixCommand::run`], but in a sandbox. Fails if the process cannot be started or read, or reaches a limit.
    /// The exit status is not checked.
    pub(crate) async fn run_sandboxed(
        &self,
        profile: &SandboxProfile,
        mut on_line: impl FnMut(&[u8]) + Send,
    ) -> Result<Finished, NixCommandError> {
        let mut splitter = LineSplitter::default();
        let mut heap_is_full = false;
        let mut watch = |line: &[u8]| {
            heap_is_full |= reports_full_heap(line);
            on_line(line);
        };
        tracing::debug!(command = self.label, "starting in a sandbox");
        let mut take = |bytes: &[u8]| splitter.push(bytes, &mut watch);
        let ended = profile.launcher().run(self.sandboxed_program(profile)?, &[], &mut take).await;
        splitter.finish(&mut watch);
        let output = ended.map_err(|error| self.sandbox_error(error))?;
        let status = match output.end {
            ProgramEnd::Exited(0) => ExitStatus::default(),
            // A failed allocation means that the memory limit was reached, however the process ended.
            _ if heap_is_full => return Err(self.limit(LimitReached::Memory(profile.limits.memory_max))),
            // Encode the exit code as a wait(2) status.
            ProgramEnd::Exited(code) => ExitStatus::from_raw(code << 8),
            ProgramEnd::Killed(signal) => ExitStatus::from_raw(signal),
        };
        tracing::debug!(command = self.label, %status, "ended");
        Ok(Finished { status, stdout: output.stdout })
    }

    pub(crate) fn sandboxed_program(
        &self,
        profile: &SandboxProfile,
    ) -> Result<SandboxedProgram, NixCommandError> {
        let launcher = profile.launcher();
        let program = if self.program.components().count() > 1 {
            std::path::absolute(&self.program).ok()
        } else {
            launcher.find(&self.program.to_string_lossy()).map(PathBuf::from)
        };
        let program = program.ok_or_else(|| NixCommandError::Start {
            program: self.program_name(),
            cause: std::io::ErrorKind::NotFound.into(),
        })?;
        let mut argv = vec![program.to_string_lossy().into_owned()];
        argv.extend(self.arguments.iter().cloned());
        let mut command = launcher.command(profile.purpose, argv, profile.limits);
        command.environment.extend(environment(&profile.limits));
        if let Some(bytes) = memory::initial_heap(profile.limits.memory_max, memory::available()) {
            command.environment.insert("GC_INITIAL_HEAP_SIZE".to_owned(), bytes.to_string());
        }
        Ok(SandboxedProgram {
            files: profile.conf.iter().map(|file| ("NIX_USER_CONF_FILES".to_owned(), file.clone())).collect(),
            groups: daemon_group(Path::new(DAEMON_SOCKET_DIR)).into_iter().collect(),
            network: profile.network,
            access: profile.access.clone(),
            ..command
        })
    }

    fn sandbox_error(&self, error: SandboxError) -> NixCommandError {
        match error {
            SandboxError::Limit(limit) => self.limit(limit),
            SandboxError::Start { reason } | SandboxError::Lost { reason } => {
                NixCommandError::Sandbox { command: self.label.clone(), reason }
            }
        }
    }

    fn limit(&self, limit: LimitReached) -> NixCommandError {
        NixCommandError::Limit { command: self.label.clone(), limit }
    }
}

/// The environment variables of a sandboxed Nix client. Nix rejects a home directory that another user owns, and
/// creates a missing one.
fn environment(limits: &Limits) -> BTreeMap<String, String> {
    // Keep Nix's heap limit below the cgroup's memory limit, so that Nix can report running out of memory before it is
    // killed.
    let heap_max = limits.memory_max / 8 * 7;
    BTreeMap::from(
        [
            ("NIX_REMOTE", "daemon".to_owned()),
            ("HOME", "/tmp/home".to_owned()),
            ("XDG_CACHE_HOME", "/tmp/cache".to_owned()),
            ("GC_MAXIMUM_HEAP_SIZE", heap_max.to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value)),
    )
}

/// Returns the group required to reach nix-daemon, on systems that restrict its socket, such as Debian.
fn daemon_group(dir: &Path) -> Option<u32> {
    let metadata = std::fs::metadata(dir).ok()?;
    let for_others = metadata.mode() & 0o001 != 0;
    let for_group = metadata.mode() & 0o010 != 0;
    (!for_others && for_group && metadata.gid() != 0).then_some(metadata.gid())
}

/// Whether this line is a message in which Nix, or its memory garbage collector, reports a failed allocation.
fn reports_full_heap(line: &[u8]) -> bool {
    let text = String::from_utf8_lossy(line);
    text.starts_with("GC Warning: Out of Memory!")
        || text.starts_with("GC Warning: Failed to expand heap")
        || text.ends_with("error:\\u001b[0m out of memory\"}")
        || text.contains("std::bad_alloc")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_nix_messages_indicate_full_heap() {
        let full = |text: &str| reports_full_heap(text.as_bytes());
        assert!(full("GC Warning: Out of Memory! Heap size: 512 MiB. Returning NULL!"));
        assert!(full(r#"@nix {"action":"msg","level":0,"msg":"\u001b[31;1merror:\u001b[0m out of memory"}"#));
        // A flake can print the same words.
        assert!(!full(r#"@nix {"action":"msg","level":0,"msg":"trace: GC Warning: Out of Memory!"}"#));
        assert!(!full(r#"@nix {"action":"msg","level":0,"msg":"error: we are out of memory"}"#));
    }

    #[test]
    fn socket_group_is_added_only_when_required() {
        let dir = tempfile::tempdir().unwrap();
        let group = |mode: u32| {
            std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            daemon_group(dir.path())
        };
        assert_eq!(group(0o755), None);
        assert_eq!(group(0o700), None);
        let gid = dir.path().metadata().unwrap().gid();
        assert_eq!(group(0o770), (gid != 0).then_some(gid));
        assert_eq!(daemon_group(Path::new("/nowhere")), None);
    }
}
