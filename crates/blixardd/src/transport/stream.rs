//! Support for stream wrappers that customise reading and pass writes through unchanged.

use std::io;
use std::task::Context;

use blixard_core::ports::BoxFuture;

/// Fails once `expired` has completed, which makes the reader drop the connection.
pub(crate) fn check_expiry(
    expired: &mut BoxFuture<'static, ()>,
    context: &mut Context<'_>,
) -> io::Result<()> {
    if expired.as_mut().poll(context).is_pending() {
        return Ok(());
    }
    // A finished future must not be polled again.
    *expired = Box::pin(std::future::ready(()));
    Err(io::ErrorKind::ConnectionAborted.into())
}

/// Implements `AsyncWrite` by delegating to the `stream` field.
macro_rules! writes_through {
    ([$($generics:tt)*] $stream:ty) => {
        impl<$($generics)*> tokio::io::AsyncWrite for $stream {
            fn poll_write(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
                bytes: &[u8],
            ) -> std::task::Poll<std::io::Result<usize>> {
                std::pin::Pin::new(&mut self.stream).poll_write(context, bytes)
            }

            fn poll_write_vectored(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
                parts: &[std::io::IoSlice<'_>],
            ) -> std::task::Poll<std::io::Result<usize>> {
                std::pin::Pin::new(&mut self.stream).poll_write_vectored(context, parts)
            }

            fn is_write_vectored(&self) -> bool {
                self.stream.is_write_vectored()
            }

            fn poll_flush(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<std::io::Result<()>> {
                std::pin::Pin::new(&mut self.stream).poll_flush(context)
            }

            fn poll_shutdown(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<std::io::Result<()>> {
                std::pin::Pin::new(&mut self.stream).poll_shutdown(context)
            }
        }
    };
}
pub(crate) use writes_through;
