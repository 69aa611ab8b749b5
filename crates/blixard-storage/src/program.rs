//! Runs the programs for copies and backups in a sandbox, and reads their output line by line.

use blixard_core::ports::copies::CopyError;
use blixard_core::ports::sandbox::{Access, Limits, ProgramEnd, SandboxedProgram};
use blixard_launcher::{Launcher, SecretFile};

/// The rest of a longer line is dropped.
const LINE_MAX: usize = 8 << 10;

const LIMITS: Limits = Limits {
    time_ms: u64::MAX,
    memory_max: 4 << 30,
    tasks_max: 512,
    stdout_max: 16 << 20,
    stderr_max: u64::MAX,
};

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

/// The launcher, with this crate's limits and errors.
#[derive(Debug, Clone)]
pub struct Programs(pub Launcher);

impl Programs {
    pub(crate) fn find(&self, Program { name, package }: Program) -> Result<String, CopyError> {
        self.0.find(name).ok_or(CopyError::NotInstalled { program: name, package })
    }

    /// A program without a network or a time limit.
    pub(crate) fn command(
        &self,
        purpose: &'static str,
        argv: Vec<String>,
        access: Access,
    ) -> SandboxedProgram {
        let mut command = SandboxedProgram { access, ..self.0.command(purpose, argv, LIMITS) };
        command.environment.insert("LC_ALL".to_owned(), "C".to_owned());
        command
    }

    /// Returns the exit status and standard output. `read` gets each line of standard error.
    pub(crate) async fn run(
        &self,
        program: Program,
        command: SandboxedProgram,
        secrets: &[SecretFile],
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
        let output = self.0.run(command, secrets, &mut split).await;
        let output = output.map_err(|error| program.failed(error.to_string()))?;
        split(b"\n");
        match output.end {
            ProgramEnd::Exited(status) => Ok((status, output.stdout)),
            ProgramEnd::Killed(signal) => {
                Err(program.failed(format!("it was killed by signal {signal}; try again")))
            }
        }
    }
}
