//! Runs the programs for copies and backups in a sandbox, and reads their output line by line.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use blixard_core::ports::copies::CopyError;
use blixard_core::ports::sandbox::{Access, Limits, Network, ProgramEnd, Sandbox, SandboxedProgram};

/// The rest of a longer line is dropped.
const LINE_MAX: usize = 8 << 10;

/// A program, and the Debian package that has it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Program {
    pub(crate) name: &'static str,
    pub(crate) package: &'static str,
}

impl Program {
    pub(crate) fn failed(self, reason: impl Into<String>) -> CopyError {
        CopyError::Program { program: self.name, reason: reason.into() }
    }
}

/// A sandbox, and the directories in which its programs are found.
#[derive(Debug, Clone)]
pub struct Programs {
    sandbox: Arc<dyn Sandbox>,
    path: String,
}

impl Programs {
    /// `path` has the form of the variable `PATH`.
    #[must_use]
    pub fn new(sandbox: Arc<dyn Sandbox>, path: String) -> Self {
        Self { sandbox, path }
    }

    pub(crate) fn find(&self, Program { name, package }: Program) -> Result<String, CopyError> {
        let mut found = std::env::split_paths(&self.path).map(|dir| dir.join(name));
        let found = found.find(|file: &PathBuf| file.is_absolute() && file.is_file());
        found.map(|file| file.display().to_string()).ok_or(CopyError::NotInstalled { program: name, package })
    }

    /// A program without a network or a time limit.
    pub(crate) fn command(
        &self,
        purpose: &'static str,
        argv: Vec<String>,
        access: Access,
    ) -> SandboxedProgram {
        SandboxedProgram {
            purpose,
            argv,
            environment: [("PATH", self.path.as_str()), ("LC_ALL", "C")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            files: BTreeMap::new(),
            groups: Vec::new(),
            network: Network::None,
            limits: Limits {
                time_ms: u64::MAX,
                memory_max: 4 << 30,
                tasks_max: 512,
                stdout_max: 16 << 20,
                stderr_max: u64::MAX,
            },
            access,
        }
    }

    /// Returns the exit status and standard output. `read` gets each line of standard error.
    pub(crate) async fn run(
        &self,
        program: Program,
        command: SandboxedProgram,
        mut read: impl FnMut(&str) + Send,
    ) -> Result<(i32, Vec<u8>), CopyError> {
        let mut line = Vec::new();
        let mut split = |bytes: &[u8]| {
            for &byte in bytes {
                if !matches!(byte, b'\n' | b'\r') {
                    line.extend((line.len() < LINE_MAX).then_some(byte));
                } else if !line.is_empty() {
                    read(String::from_utf8_lossy(&line).trim());
                    line.clear();
                }
            }
        };
        let output =
            self.sandbox.run(command, &mut split).await.map_err(|error| program.failed(error.to_string()))?;
        split(b"\n");
        match output.end {
            ProgramEnd::Exited(status) => Ok((status, output.stdout)),
            ProgramEnd::Killed(signal) => {
                Err(program.failed(format!("it was killed by signal {signal}; try again")))
            }
        }
    }
}
