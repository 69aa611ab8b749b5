//! The `blixard` command: parses the arguments, runs one command, and maps its result to an exit code.
//!
//! ```text
//! args → run → command::{deploy, vm, node, doctor, …} → connect (gRPC) and flake (Nix)
//!           ↘ error (exit code, causes, hints)        ↘ output (table, json)
//! ```
//! All decisions about the cluster are made by the daemon.

mod args;
mod command;
mod connect;
mod error;
mod flake;
mod output;
mod run;
#[cfg(test)]
mod tests;

use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::process::ExitCode;

use flake::Nix;
use output::sanitize::Screen;
use run::{Environment, run};

fn main() -> ExitCode {
    let mut out = BufWriter::new(stdout());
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
    let environment =
        Environment { out: &mut out, err: &mut err, terminal: terminal(), nix: Nix::in_path(), interrupt };
    ExitCode::from(runtime.block_on(run(std::env::args_os(), environment)))
}

/// Standard output; what goes to a terminal may not steer it.
fn stdout() -> Box<dyn io::Write> {
    let stdout = io::stdout();
    if stdout.is_terminal() { Box::new(Screen::new(stdout.lock())) } else { Box::new(stdout.lock()) }
}

/// How wide the terminal is that standard error is, if it is one that can clear a line.
fn terminal() -> Option<fn() -> usize> {
    let can_clear = std::env::var_os("TERM").is_some_and(|term| !term.is_empty() && term != "dumb");
    (can_clear && io::stderr().is_terminal()).then_some(columns)
}

fn columns() -> usize {
    let size = rustix::termios::tcgetwinsize(io::stderr());
    // A terminal that does not know how wide it is says 0.
    match size.map_or(0, |size| size.ws_col) {
        0 => 80,
        columns => usize::from(columns),
    }
}
