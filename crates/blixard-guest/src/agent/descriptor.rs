//! Asynchronous I/O on a file descriptor for which tokio has no type: a serial port, a terminal or a vsock connection.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct Descriptor(AsyncFd<File>);

impl Descriptor {
    #[allow(
        deprecated,
        reason = "the replacement is unsafe, and this use is sound because the descriptor is owned"
    )]
    pub(super) fn new(descriptor: impl Into<OwnedFd>) -> io::Result<Self> {
        let file = File::from(descriptor.into());
        rustix::io::ioctl_fionbio(&file, true)?;
        AsyncFd::new(file).map(Self)
    }

    /// Reads without waiting. Unlike an asynchronous read, this also finds data whose arrival tokio has not seen yet.
    pub(super) fn read_now(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.get_ref().read(buffer)
    }
}

/// tokio remembers a hang-up, but a serial port recovers from it when the host reconnects. Retrying would then spin.
fn after_hang_up() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

impl AsyncRead for Descriptor {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(context))?;
            let is_closed = guard.ready().is_read_closed();
            match guard.try_io(|file| file.get_ref().read(buffer.initialize_unfilled())) {
                Ok(result) => return Poll::Ready(result.map(|read| buffer.advance(read))),
                Err(_) if is_closed => return Poll::Ready(Err(after_hang_up())),
                Err(_) => {}
            }
        }
    }
}

impl AsyncWrite for Descriptor {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.poll_write_ready(context))?;
            let is_closed = guard.ready().is_write_closed();
            match guard.try_io(|file| file.get_ref().write(bytes)) {
                Ok(result) => return Poll::Ready(result),
                Err(_) if is_closed => return Poll::Ready(Err(after_hang_up())),
                Err(_) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
