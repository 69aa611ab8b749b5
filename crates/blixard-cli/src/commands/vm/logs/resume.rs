//! Continues followed logs after a restart of the daemon, from the time of the last line.

use std::pin::Pin;
use std::time::Duration;

use blixard_api::restart::is_disconnection;
use tokio_stream::Stream;
use tonic::{Code, Response, Status, Streaming};

use crate::session::Session;

/// How often the logs are requested again from a daemon that is back, but does not reach the VM yet.
const RETRIES: u32 = 30;

pub(super) type Lines<T> = Pin<Box<dyn Stream<Item = Result<T, Status>>>>;

/// The latest time of any line, and the number of lines that had it.
#[derive(Debug, Clone, Copy, Default)]
struct Position {
    at_ms: u64,
    lines: usize,
}

impl Position {
    const fn advance(&mut self, at_ms: u64) {
        if at_ms > self.at_ms {
            *self = Self { at_ms, lines: 1 };
        } else if at_ms == self.at_ms {
            self.lines += 1;
        }
    }

    /// Whether a stream that starts again at this position repeats the line. Each such line is counted off.
    const fn take_repeated(&mut self, at_ms: u64) -> bool {
        let is_repeated = at_ms == self.at_ms && self.lines > 0;
        if is_repeated {
            self.lines -= 1;
        }
        is_repeated
    }
}

/// `send` requests the logs as the user asked for them, or all lines from the given time on.
pub(super) async fn lines<T: 'static>(
    session: &Session<'_>,
    is_followed: bool,
    time_of: fn(&T) -> u64,
    send: impl AsyncFnOnce(Option<u64>) -> Result<Response<Streaming<T>>, Status> + Clone + 'static,
) -> Result<Lines<T>, Status> {
    let open = move |since_ms| {
        let send = send.clone();
        async move { Ok::<_, Status>(send(since_ms).await?.into_inner()) }
    };
    let started_ms = (session.out.now_ms)();
    let first = open(None).await?;
    if !is_followed {
        return Ok(Box::pin(first));
    }
    let channel = session.channel.clone();
    let delay = session.poll_interval;
    let state = (first, Position::default(), Position::default());
    Ok(Box::pin(futures_util::stream::try_unfold(state, move |(mut stream, mut printed, mut repeated)| {
        let channel = channel.clone();
        let open = open.clone();
        async move {
            loop {
                match stream.message().await {
                    Ok(Some(line)) if repeated.take_repeated(time_of(&line)) => {}
                    Ok(Some(line)) => {
                        printed.advance(time_of(&line));
                        return Ok(Some((line, (stream, printed, repeated))));
                    }
                    Ok(None) => return Ok(None),
                    Err(status) if is_disconnection(&status) => {
                        channel.survive_restarts(delay);
                        let since_ms = if printed.at_ms == 0 { started_ms } else { printed.at_ms };
                        stream = reopen(|| open(Some(since_ms)), delay).await?;
                        repeated = printed;
                    }
                    Err(status) => return Err(status),
                }
            }
        }
    })))
}

async fn reopen<T, Opened: Future<Output = Result<T, Status>>>(
    open: impl Fn() -> Opened,
    delay: Duration,
) -> Result<T, Status> {
    for _ in 0..RETRIES {
        tokio::time::sleep(delay).await;
        match open().await {
            // The channel has waited for a daemon that is away.
            Err(status) if status.code() == Code::Unavailable && !is_disconnection(&status) => {}
            result => return result,
        }
    }
    open().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printed_lines_of_the_last_millisecond_are_skipped() {
        let mut position = Position::default();
        for at_ms in [5, 7, 7, 0] {
            position.advance(at_ms);
        }
        assert_eq!([7, 7, 7, 8].map(|at_ms| position.take_repeated(at_ms)), [true, true, false, false]);
    }
}
