//! `blixard vm exec`.

use std::io;

use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::{GuestExec, TerminalSize};
use clap::Args;
use rustix::termios::tcgetwinsize;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{Inputs, interrupted, io_failure, open, streams};
use crate::args::VmArg;
use crate::connect::Channel;
use crate::environment::Environment;
use crate::error::{Failure, Result};
use crate::terminal::keys::TerminalMode;

/// The size of the guest's terminal if this process has none.
const DEFAULT_SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };

#[derive(Debug, Clone, Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// Run the command on a terminal in the guest. Its escape sequences then reach your terminal.
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Do not read standard input.
    #[arg(short, long)]
    pub(crate) no_stdin: bool,
    /// The program and its arguments, after `--`. No shell interprets them. Default: root's login shell.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

pub(super) async fn run(channel: Channel, args: &ExecArgs, environment: &mut Environment<'_>) -> Result<u8> {
    let reads_terminal = environment.input_is_terminal && !args.no_stdin;
    let has_terminal =
        args.tty || (args.command.is_empty() && reads_terminal && environment.out_terminal.is_some());
    let mut exec = GuestExec { argv: args.command.clone(), ..GuestExec::default() };
    let mut resizes = None;
    if has_terminal {
        // Subscribe before reading the size, so that no change is missed.
        resizes = signal(SignalKind::window_change()).ok();
        exec.terminal = Some(terminal_size());
        exec.term = std::env::var("TERM").unwrap_or_else(|_| "dumb".to_owned());
    }
    let (inputs, mut outputs) = open(channel, &args.vm.vm, Operation::Exec(exec)).await?;

    let raw_mode = (has_terminal && reads_terminal).then(TerminalMode::raw).transpose();
    let raw_mode = raw_mode.map_err(|error| io_failure("cannot set up the terminal".to_owned(), error))?;
    let mut input = environment.take_input();
    if args.no_stdin {
        input = Box::new(io::empty());
    }
    let mut out =
        streams::filtered(&mut *environment.out, !has_terminal && environment.out_terminal.is_some());
    let mut err = streams::filtered(&mut *environment.err, environment.err_terminal.is_some());
    tokio::select! {
        biased;
        // Without raw mode there is nothing to restore, and signals keep their default action.
        failure = interrupted(environment.interrupt.as_mut()), if raw_mode.is_some() => Err(failure),
        failure = streams::send(input, &inputs) => Err(failure),
        failure = send_sizes(resizes, &inputs) => Err(failure),
        code = streams::receive(&mut outputs, &mut out, &mut err) => code,
    }
}

/// Sends the terminal's size whenever it changes. Never completes.
async fn send_sizes(resizes: Option<Signal>, inputs: &Inputs) -> Failure {
    if let Some(mut resizes) = resizes {
        while resizes.recv().await.is_some() {
            inputs.send(Input::Resize(terminal_size())).await;
        }
    }
    std::future::pending().await
}

fn terminal_size() -> TerminalSize {
    let size = tcgetwinsize(io::stdin()).or_else(|_| tcgetwinsize(io::stdout())).ok();
    // A terminal that does not know its size reports 0.
    size.filter(|size| size.ws_row > 0 && size.ws_col > 0)
        .map_or(DEFAULT_SIZE, |size| TerminalSize { rows: size.ws_row.into(), columns: size.ws_col.into() })
}
