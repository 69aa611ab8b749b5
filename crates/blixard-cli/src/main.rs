//! The `blixard` command: parses the arguments, runs one command, and maps its result to an exit code.
//!
//! ```text
//! run → commands → rollout, resources → session → connect (gRPC), flake (Nix) → args, output, error, terminal
//! ```
//! Imports follow the arrows. All decisions about the cluster are made by the daemon.

mod args;
mod commands;
mod connect;
mod context;
mod environment;
mod error;
mod flake;
mod machine;
mod operation;
mod output;
mod resources;
mod rollout;
mod run;
mod session;
mod terminal;
#[cfg(test)]
mod tests;
mod usage;

use std::io::{self, BufWriter, IsTerminal, Write as _};
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use environment::Environment;
use flake::Nix;
use run::run;
use terminal::{DEFAULT_ROWS, Terminal};

fn main() -> ExitCode {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut err = io::stderr();
    // The CLI mostly waits for the daemon, so one thread is enough.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = writeln!(err, "error: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let interrupt = Box::pin(async {
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    });
    let environment = Environment {
        input: Box::new(io::stdin()),
        input_is_terminal: io::stdin().is_terminal(),
        out: &mut out,
        err: &mut err,
        out_file: std::fs::canonicalize("/dev/stdout").ok().filter(|path| path.is_file()),
        out_terminal: terminal(&io::stdout(), || columns(io::stdout()), || rows(io::stdout())),
        err_terminal: terminal(&io::stderr(), || columns(io::stderr()), || rows(io::stderr())),
        now_ms,
        poll_interval: Duration::from_secs(1),
        probe: |state_dir| Box::pin(machine::probe(state_dir)),
        nix: Nix::in_path(),
        remote_access: context::RemoteAccess::from_environment(),
        interrupt,
    };
    ExitCode::from(runtime.block_on(run(std::env::args_os(), environment)))
}

/// Describes the terminal behind a stream, if there is one.
fn terminal(stream: &impl IsTerminal, columns: fn() -> usize, rows: fn() -> usize) -> Option<Terminal> {
    let (term, no_color) = (std::env::var_os("TERM"), std::env::var_os("NO_COLOR"));
    stream
        .is_terminal()
        .then(|| Terminal { rows, ..Terminal::new(columns, term.as_deref(), no_color.as_deref()) })
}

fn columns(stream: impl AsFd) -> usize {
    // A terminal that does not know its width reports 0.
    match rustix::termios::tcgetwinsize(stream).map_or(0, |size| size.ws_col) {
        0 => 80,
        columns => usize::from(columns),
    }
}

fn rows(stream: impl AsFd) -> usize {
    match rustix::termios::tcgetwinsize(stream).map_or(0, |size| size.ws_row) {
        0 => DEFAULT_ROWS,
        rows => usize::from(rows),
    }
}

#[expect(clippy::disallowed_methods, reason = "the CLI's clock; tests pass their own in `Environment`")]
fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
