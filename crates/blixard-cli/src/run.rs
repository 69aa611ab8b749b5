//! Runs one command line: parses it, runs the command, and reports the error.
//!
//! Everything from the surrounding process is passed in, so that tests run exactly what `main` runs.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use crate::context::RemoteAccess;
use crate::doctor::Machine;
use crate::error::{ErrorKind, Failure};
use crate::flake::Nix;
use crate::output::Format;
use crate::output::style::{Terminal, has_colour};
use crate::{command, usage};

pub(crate) const SUCCESS: u8 = 0;

/// Inspects this machine for `blixard doctor`, given the daemon's state directory.
pub(crate) type Probe = fn(PathBuf) -> Pin<Box<dyn Future<Output = Machine>>>;

/// The parts of the process that a command uses, such as its streams and clock. Tests replace them.
pub(crate) struct Environment<'a> {
    pub(crate) input: Box<dyn Read + Send>,
    pub(crate) input_is_terminal: bool,
    /// Standard output, for results.
    pub(crate) out: &'a mut dyn Write,
    /// Standard error, for progress, warnings and errors.
    pub(crate) err: &'a mut dyn Write,
    pub(crate) out_terminal: Option<Terminal>,
    pub(crate) err_terminal: Option<Terminal>,
    /// Returns milliseconds since the Unix epoch.
    pub(crate) now_ms: fn() -> u64,
    /// How often a waiting command asks the daemon for progress.
    pub(crate) poll_interval: Duration,
    pub(crate) probe: Probe,
    pub(crate) nix: Nix,
    pub(crate) remote_access: RemoteAccess,
    /// A future that completes on Ctrl-C. Only commands that must react to the interrupt wait for it; the others are
    /// simply killed.
    pub(crate) interrupt: Pin<Box<dyn Future<Output = ()>>>,
}

impl Environment<'_> {
    /// Takes standard input, so that another thread can read it.
    pub(crate) fn take_input(&mut self) -> Box<dyn Read + Send> {
        std::mem::replace(&mut self.input, Box::new(std::io::empty()))
    }
}

/// Runs one command line, which starts with the program name, and returns the exit code.
pub(crate) async fn run(args: impl IntoIterator<Item = OsString>, mut environment: Environment<'_>) -> u8 {
    let environment = &mut environment;
    let args: Vec<OsString> = args.into_iter().collect();
    let cli = match usage::parse(&args, environment.out_terminal) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && usage::requests_json(&args) => {
            return report(&usage::failure(&error), Format::Json, environment);
        }
        Err(error) => return print_usage(&error, environment),
    };
    let format = cli.output().into();
    match command::run(cli, environment).await {
        Ok(code) => code,
        // The program that reads standard output closed the pipe early, which is not an error, as in
        // `blixard vm logs web | head`.
        Err(failure) if failure.is_closed_pipe() => SUCCESS,
        Err(failure) => report(&failure, format, environment),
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

/// Prints clap's output. Help and version text go to standard output; anything else is a usage error.
fn print_usage(error: &clap::Error, environment: &mut Environment<'_>) -> u8 {
    if error.use_stderr() {
        let _ = write!(environment.err, "{}", usage::render(error, has_colour(environment.err_terminal)));
        return ErrorKind::Usage.exit_code();
    }
    let text = usage::render(error, has_colour(environment.out_terminal));
    let _ = write!(environment.out, "{text}").and_then(|()| environment.out.flush());
    SUCCESS
}
