//! Closes a connection whose client has stopped reading.
//!
//! NARs are packed by a small number of threads while they are sent. Without this timeout, a few stalled clients could
//! occupy all of them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// How long a write may make no progress.
const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct IdleTimeout<S> {
    stream: S,
    /// Timer that runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<S> IdleTimeout<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, stalled: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for IdleTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for IdleTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(context, bytes) {
            self.stalled = None;
            return Poll::Ready(written);
        }
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(TIMEOUT)));
        ready!(stalled.as_mut().poll(context));
        let reason = format!("the client has read nothing for {} s", TIMEOUT.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_reader_times_out() {
        let (stream, _reader) = tokio::io::duplex(16);
        let begun = Instant::now();
        let written = timeout(10 * TIMEOUT, IdleTimeout::new(stream).write_all(&[0; 100])).await;
        assert_eq!(written.expect("the write did not time out").unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() >= TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_is_served_completely() {
        let (stream, mut reader) = tokio::io::duplex(16);
        let reading = async {
            let mut taken = 0;
            while taken < 100 {
                tokio::time::advance(TIMEOUT * 9 / 10).await;
                taken += reader.read(&mut [0; 10]).await.unwrap();
            }
        };
        let mut stream = IdleTimeout::new(stream);
        let (written, ()) = tokio::join!(stream.write_all(&[0; 100]), reading);
        written.unwrap();
    }
}
