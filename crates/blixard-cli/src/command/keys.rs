//! Reads the keyboard while a command keeps its connection to the daemon alive.

use std::io::{self, BufRead as _, BufReader, Read};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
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
pub(super) async fn is_confirmed(input: Box<dyn Read + Send>) -> bool {
    in_background(move || {
        let mut answer = String::new();
        let read = BufReader::new(input.take(ANSWER_MAX)).read_line(&mut answer);
        read.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
    })
    .await
}

/// Completes when `q` is pressed. Until then, the terminal passes on single keys, and does not echo them.
pub(super) async fn quit(input: Box<dyn Read + Send>) {
    let _mode = SingleKeys::enter();
    let is_pressed =
        move || BufReader::new(input).bytes().map_while(Result::ok).any(|key| matches!(key, b'q' | b'Q'));
    if !in_background(is_pressed).await {
        std::future::pending::<()>().await;
    }
}

/// Restores the terminal's modes when it is dropped.
struct SingleKeys(Termios);

impl SingleKeys {
    fn enter() -> Option<Self> {
        let original = tcgetattr(io::stdin()).ok()?;
        let mut single = original.clone();
        single.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        (single.special_codes[SpecialCodeIndex::VMIN], single.special_codes[SpecialCodeIndex::VTIME]) =
            (1, 0);
        tcsetattr(io::stdin(), OptionalActions::Now, &single).ok().map(|()| Self(original))
    }
}

impl Drop for SingleKeys {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
