//! Reads the keyboard while a command keeps its connection to the daemon alive.

use std::io::{self, BufRead as _, BufReader, Read};

use rustix::termios::{
    LocalModes, OptionalActions, OutputModes, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};
use tokio::sync::oneshot;

/// Maximum length of an answer, in bytes.
const ANSWER_MAX: u64 = 4096;

/// Runs a blocking read. Its thread is detached, because the runtime would wait for a blocking task before it exits.
async fn in_background(read: impl FnOnce() -> bool + Send + 'static) -> bool {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || sender.send(read()));
    thread.is_ok() && result.await.unwrap_or(false)
}

/// Whether the next line is `y` or `yes`.
pub(crate) async fn is_confirmed(input: Box<dyn Read + Send>) -> bool {
    in_background(move || {
        let mut answer = String::new();
        let read = BufReader::new(input.take(ANSWER_MAX)).read_line(&mut answer);
        read.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
    })
    .await
}

/// Completes when `q` is pressed. Until then, the terminal passes on single keys, and does not echo them.
pub(crate) async fn quit(input: Box<dyn Read + Send>) {
    let _mode = TerminalMode::single_keys();
    let is_pressed =
        move || BufReader::new(input).bytes().map_while(Result::ok).any(|key| matches!(key, b'q' | b'Q'));
    if !in_background(is_pressed).await {
        std::future::pending::<()>().await;
    }
}

/// A change of the modes of the terminal on standard input. Dropping it restores them.
pub(crate) struct TerminalMode {
    original: Termios,
}

impl TerminalMode {
    pub(crate) fn raw() -> io::Result<Self> {
        Self::change(OptionalActions::Drain, Termios::make_raw)
    }

    /// For output that mixes in lines without a carriage return, such as a hypervisor's own messages.
    pub(crate) fn raw_with_newline_translation() -> io::Result<Self> {
        Self::change(OptionalActions::Drain, |modes| {
            modes.make_raw();
            modes.output_modes |= OutputModes::OPOST | OutputModes::ONLCR;
        })
    }

    fn single_keys() -> io::Result<Self> {
        Self::change(OptionalActions::Now, |modes| {
            modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            modes.special_codes[SpecialCodeIndex::VMIN] = 1;
            modes.special_codes[SpecialCodeIndex::VTIME] = 0;
        })
    }

    fn change(when: OptionalActions, edit: fn(&mut Termios)) -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;
        let mut modes = original.clone();
        edit(&mut modes);
        tcsetattr(io::stdin(), when, &modes)?;
        Ok(Self { original })
    }
}

impl Drop for TerminalMode {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.original);
    }
}
