//! The parts of the process that a command uses, such as its streams and its clock.

use std::io::{Read, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use crate::context::RemoteAccess;
use crate::error::Failure;
use crate::flake::Nix;
use crate::machine::Machine;
use crate::output::Format;
use crate::terminal::{Terminal, has_colour};

pub(crate) const SUCCESS: u8 = 0;

/// Inspects this machine for `blixard doctor`, given the daemon's state directory.
pub(crate) type Probe = fn(PathBuf) -> Pin<Box<dyn Future<Output = Machine>>>;

/// A future that completes on Ctrl-C.
pub(crate) type Interrupt = Pin<Box<dyn Future<Output = ()>>>;

/// The parts of the process that a command uses, such as its streams and clock. Tests replace them.
pub(crate) struct Environment<'a> {
    pub(crate) input: Box<dyn Read + Send>,
    pub(crate) input_is_terminal: bool,
    /// Standard output, for results.
    pub(crate) out: &'a mut dyn Write,
    /// Standard error, for progress, warnings and errors.
    pub(crate) err: &'a mut dyn Write,
    /// The file to which standard output is redirected.
    pub(crate) out_file: Option<PathBuf>,
    pub(crate) out_terminal: Option<Terminal>,
    pub(crate) err_terminal: Option<Terminal>,
    /// Returns milliseconds since the Unix epoch.
    pub(crate) now_ms: fn() -> u64,
    /// How often a waiting command asks the daemon for progress.
    pub(crate) poll_interval: Duration,
    pub(crate) probe: Probe,
    pub(crate) nix: Nix,
    pub(crate) remote_access: RemoteAccess,
    /// Only commands that must react to the interrupt wait for it; the others are simply killed.
    pub(crate) interrupt: Interrupt,
}

impl Environment<'_> {
    /// Takes standard input, so that another thread can read it.
    pub(crate) fn take_input(&mut self) -> Box<dyn Read + Send> {
        std::mem::replace(&mut self.input, Box::new(std::io::empty()))
    }
}

/// Prints a failure and returns its exit code.
pub(crate) fn report(failure: &Failure, format: Format, environment: &mut Environment<'_>) -> u8 {
    // If standard error is broken, only the exit code is left to report the failure.
    let _ = match format {
        Format::Table => failure.write_text(environment.err, has_colour(environment.err_terminal)),
        Format::Json => failure.write_json(environment.err),
    };
    failure.kind.exit_code()
}
