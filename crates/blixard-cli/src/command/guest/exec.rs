//! `blixard vm exec`.

use std::io;

use blixard_proto::v1::guest_input::Input;
use blixard_proto::v1::guest_open::Operation;
use blixard_proto::v1::{GuestExec, TerminalSize};
use rustix::termios::{OptionalActions, OutputModes, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{Inputs, interrupted, io_failure, open, streams};
use crate::args::guest::ExecArgs;
use crate::connect::Channel;
use crate::error::Failure;
use crate::run::Environment;

/// The size of the guest's terminal if this process has none.
const DEFAULT_SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };

pub(super) async fn run(
    channel: Channel,
    args: &ExecArgs,
    environment: &mut Environment<'_>,
) -> Result<u8, Failure> {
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

    let raw_mode = (has_terminal && reads_terminal).then(RawMode::enter).transpose();
    let raw_mode = raw_mode.map_err(|error| io_failure("cannot set up the terminal".to_owned(), error))?;
    let mut input = std::mem::replace(&mut environment.input, Box::new(io::empty()));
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

/// Keeps the terminal on standard input in raw mode until it is dropped.
pub(super) struct RawMode {
    original: Termios,
}

impl RawMode {
    fn enter() -> io::Result<Self> {
        Self::enter_with(OutputModes::empty())
    }

    /// For output that mixes in lines without a carriage return, such as a hypervisor's own messages.
    pub(super) fn enter_with_newline_translation() -> io::Result<Self> {
        Self::enter_with(OutputModes::OPOST | OutputModes::ONLCR)
    }

    fn enter_with(output_modes: OutputModes) -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        raw.output_modes |= output_modes;
        tcsetattr(io::stdin(), OptionalActions::Drain, &raw)?;
        Ok(Self { original })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.original);
    }
}
