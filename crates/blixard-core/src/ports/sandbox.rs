//! The sandbox for untrusted code, such as the evaluation of a flake.
//!
//! A sandboxed program runs outside the daemon, as a dedicated unprivileged user, with no capabilities.
//! Its file system is read-only and hides Blixard's data. It is killed with all its children when it reaches a limit,
//! when it exits, and when the caller stops waiting.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;

/// The network access of a sandboxed program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// No network: the program can reach only Unix sockets in the file system.
    None,
    /// The program uses the host's network.
    Host,
}

/// Resource limits of a sandboxed program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum run time. `u64::MAX` means no limit.
    pub time_ms: u64,
    /// Maximum memory of the program and its children, in bytes.
    pub memory_max: u64,
    /// Maximum number of threads and processes.
    pub tasks_max: u64,
    /// Maximum bytes that the sandboxed program may write to standard output. All of them are buffered.
    pub stdout_max: u64,
    /// Maximum bytes that the sandboxed program may write to standard error.
    pub stderr_max: u64,
}

/// A program to run once in a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxedProgram {
    /// One lower-case word that describes the sandboxed program. It becomes part of the unit name.
    pub purpose: &'static str,
    /// The absolute program path and its arguments, passed verbatim.
    pub argv: Vec<String>,
    /// Environment variables to set for the sandboxed program. The implementation sets any others. The daemon's own
    /// environment is never inherited.
    pub environment: BTreeMap<String, String>,
    /// Files that the sandboxed program may read although its Unix user may not. Each key names an environment variable
    /// that is set to the path of a copy.
    pub files: BTreeMap<String, PathBuf>,
    /// The supplementary group IDs of the sandboxed program.
    pub groups: Vec<u32>,
    pub network: Network,
    pub limits: Limits,
    pub access: Access,
}

/// What a program can use in addition. By default, nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// With a mount that is writable, the size of a file is not limited.
    pub mounts: Vec<Mount>,
    /// The working directory, as the program sees it.
    pub directory: Option<&'static str>,
    pub input: Option<Input>,
    /// Whether standard output is sent to standard error, so that it arrives while the program runs.
    pub merges_output: bool,
    /// Whether the program gets only the processor and disk time that nothing else wants.
    pub is_background: bool,
    /// Whether the program is a trusted wrapper that gives itself a host name, and then drops the capability for that.
    pub sets_host_name: bool,
    pub privilege: Privilege,
}

/// What a program needs for the files of a share, which have any owner.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Privilege {
    #[default]
    None,
    ReadsFiles,
    /// It can also set owners and modes in its writable mounts, but create no device.
    OwnsFiles,
    /// It is not confined, so that it can mount and snapshot file systems. It must read no guest's file.
    Root,
}

/// A directory of the host that the program sees at another path. The permissions of its files still apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub from: PathBuf,
    pub to: Cow<'static, str>,
    pub mode: MountMode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountMode {
    Read,
    Write,
    /// Writable, and left out if the directory is missing.
    Optional,
    /// Like `Optional`, but a missing directory is first created for the sandbox's user, if its parent exists.
    Create,
}

/// A file descriptor for standard input.
#[derive(Debug, Clone)]
pub struct Input(pub Arc<OwnedFd>);

impl PartialEq for Input {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Input {}

/// How a sandboxed program ended, if it was not killed for exceeding a resource limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramEnd {
    /// The process exited with this status.
    Exited(i32),
    /// This signal killed the process.
    Killed(i32),
}

/// The result of a finished program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxOutput {
    pub end: ProgramEnd,
    /// All of the program's standard output.
    pub stdout: Vec<u8>,
}

/// The resource limit for which a sandboxed program was killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitReached {
    /// The sandboxed program reached this time limit, in milliseconds.
    Time(u64),
    /// The sandboxed program reached this memory limit, in bytes.
    Memory(u64),
    /// The sandboxed program reached this limit for one output stream, in bytes.
    Output(u64),
}

impl fmt::Display for LimitReached {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(limit) => write!(out, "the program ran longer than {} s", limit / 1000),
            Self::Memory(limit) => write!(out, "the program needed more than {} MiB of memory", limit >> 20),
            Self::Output(limit) => write!(out, "the program printed more than {} MiB", limit >> 20),
        }
    }
}

/// Why a sandboxed program has no result.
#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    #[error("the sandboxed program was stopped: {0}")]
    Limit(LimitReached),
    #[error("cannot start the sandboxed program: {reason}")]
    Start { reason: String },
    #[error("the result of the sandboxed program is unknown: {reason}")]
    Lost { reason: String },
}

/// Receives a sandboxed program's standard error as it arrives, in chunks of any size.
pub type StderrSink<'a> = &'a mut (dyn FnMut(&[u8]) + Send);

/// Runs programs in a sandbox.
#[async_trait]
pub trait Sandbox: fmt::Debug + Send + Sync + 'static {
    /// Runs a program to completion. Dropping the future kills the program.
    async fn run(
        &self,
        program: SandboxedProgram,
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, SandboxError>;
}

/// A sandboxed program that outlives the daemon, and logs to the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub unit: String,
    pub slice: String,
    /// The unit with which it stops.
    pub bound_to: Option<&'static str>,
    /// The unit that stops before it when the host shuts down.
    pub before: &'static str,
    pub program: SandboxedProgram,
}

#[async_trait]
pub trait Services: fmt::Debug + Send + Sync + 'static {
    /// Stops a unit of the same name, and returns once the program is executed. It is not restarted.
    async fn replace(&self, service: Service) -> Result<(), SandboxError>;
}
