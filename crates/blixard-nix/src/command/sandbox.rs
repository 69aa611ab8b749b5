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

use super::{Finished, LineSplitter, NixCommand};
use crate::memory;

/// Where nix-daemon listens.
const DAEMON_SOCKET_DIR: &str = "/nix/var/nix/daemon-socket";

/// The environment variables for proxies and certificates that Nix and git inherit from Blixard's daemon.
const PROXY_VARIABLES: [&str; 11] = [
    "http_proxy",
    "https_proxy",
    "ftp_proxy",
    "all_proxy",
    "no_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "FTP_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "NIX_SSL_CERT_FILE",
];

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

impl NixCommand {
    /// Like [`NixCommand::run`], but in a sandbox. Fails if the process cannot be started or read, or reaches a limit.
    /// The exit status is not checked.
    pub(crate) async fn run_sandboxed(
        &self,
        cell: &SandboxProfile,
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
        let ended = cell.sandbox.run(self.sandboxed_program(cell)?, &mut take).await;
        splitter.finish(&mut watch);
        let output = ended.map_err(|error| self.sandbox_error(error))?;
        let status = match output.end {
            ProgramEnd::Exited(0) => ExitStatus::default(),
            // A failed allocation means that the memory limit was reached, however the process ended.
            _ if heap_is_full => return Err(self.limit(LimitReached::Memory(cell.limits.memory_max))),
            // Encode the exit code as a wait(2) status.
            ProgramEnd::Exited(code) => ExitStatus::from_raw(code << 8),
            ProgramEnd::Killed(signal) => ExitStatus::from_raw(signal),
        };
        tracing::debug!(command = self.label, %status, "ended");
        Ok(Finished { status, stdout: output.stdout })
    }

    pub(crate) fn sandboxed_program(
        &self,
        cell: &SandboxProfile,
    ) -> Result<SandboxedProgram, NixCommandError> {
        let program = absolute(&self.program).ok_or_else(|| NixCommandError::Start {
            program: self.program_name(),
            cause: std::io::ErrorKind::NotFound.into(),
        })?;
        let mut argv = vec![program.to_string_lossy().into_owned()];
        argv.extend(self.arguments.iter().cloned());
        let mut environment = environment(cell.network, &cell.limits, |name| std::env::var(name).ok());
        if let Some(bytes) = memory::initial_heap(cell.limits.memory_max, memory::available()) {
            environment.insert("GC_INITIAL_HEAP_SIZE".to_owned(), bytes.to_string());
        }
        Ok(SandboxedProgram {
            purpose: cell.purpose,
            argv,
            environment,
            files: cell.conf.iter().map(|file| ("NIX_USER_CONF_FILES".to_owned(), file.clone())).collect(),
            groups: daemon_group(Path::new(DAEMON_SOCKET_DIR)).into_iter().collect(),
            network: cell.network,
            limits: cell.limits,
            access: cell.access.clone(),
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

    pub(crate) fn limit(&self, limit: LimitReached) -> NixCommandError {
        NixCommandError::Limit { command: self.label.clone(), limit }
    }
}

/// The environment variables of a sandboxed Nix client. Nix rejects a home directory that another user owns, and
/// creates a missing one. `own` looks up a variable in this process's environment.
fn environment(
    network: Network,
    limits: &Limits,
    own: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    // Keep Nix's heap limit below the cgroup's memory limit, so that Nix can report running out of memory before it is
    // killed.
    let heap_max = limits.memory_max / 8 * 7;
    let mut environment = BTreeMap::from(
        [
            ("NIX_REMOTE", "daemon".to_owned()),
            ("HOME", "/tmp/home".to_owned()),
            ("XDG_CACHE_HOME", "/tmp/cache".to_owned()),
            ("GC_MAXIMUM_HEAP_SIZE", heap_max.to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value)),
    );
    let reaching: &[&str] = match network {
        Network::None => &[],
        Network::Host => &PROXY_VARIABLES,
    };
    let taken = std::iter::once(&"PATH").chain(reaching);
    environment.extend(taken.filter_map(|&name| Some((name.to_owned(), own(name)?))));
    environment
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

/// Returns the program's absolute path. A name without a slash is looked up in this process's `PATH`.
fn absolute(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return std::path::absolute(program).ok();
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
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
        let own = dir.path().metadata().unwrap().gid();
        assert_eq!(group(0o770), Some(own).filter(|&group| group != 0));
        assert_eq!(daemon_group(Path::new("/nowhere")), None);
    }

    #[test]
    fn proxy_variables_are_passed_only_with_network() {
        let limits = Limits { time_ms: 1, memory_max: 1 << 30, tasks_max: 1, stdout_max: 1, stderr_max: 1 };
        let own = |name: &str| match name {
            "PATH" => Some("/bin".to_owned()),
            "https_proxy" | "no_proxy" | "SECRET" => Some("proxy".to_owned()),
            _ => None,
        };
        let taken = |network| {
            let all = environment(network, &limits, own);
            let names = all.into_keys().filter(|name| own(name).is_some());
            names.collect::<Vec<String>>().join(" ")
        };
        assert_eq!(taken(Network::None), "PATH");
        assert_eq!(taken(Network::Host), "PATH https_proxy no_proxy");
    }

    #[test]
    fn program_is_resolved_through_path() {
        assert!(absolute(Path::new("sh")).is_some_and(|file| file.is_absolute()));
        assert_eq!(absolute(Path::new("no-such-program-anywhere")), None);
        assert_eq!(absolute(Path::new("/nowhere/nix")), Some("/nowhere/nix".into()));
    }
}
