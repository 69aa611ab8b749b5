//! Sends and receives the frames of one operation over an HTTP/2 stream, with flow control.

use std::future::poll_fn;
use std::io;

use bytes::{Bytes, BytesMut};

use crate::handshake::Client;
use crate::wire::{Control, Frame, Request};

/// Starts an operation. Dropping both halves cancels it.
pub async fn open(client: Client, request: Request) -> io::Result<(Sender, Receiver)> {
    let mut client = client.ready().await.map_err(io::Error::other)?;
    let head = http::Request::post("http://guest/").body(()).map_err(io::Error::other)?;
    let (response, stream) = client.send_request(head, false).map_err(io::Error::other)?;
    let mut sender = Sender(stream);
    sender.send(Control::Request(request)).await?;
    Ok((sender, Receiver::new(response.await.map_err(io::Error::other)?.into_body())))
}

/// The sending half of an operation.
pub struct Sender(pub h2::SendStream<Bytes>);

impl Sender {
    /// Sends a frame once the other side has room for it. Cancelling this future corrupts the stream.
    pub async fn send(&mut self, frame: impl Into<Frame>) -> io::Result<()> {
        let mut bytes = frame.into().encode()?;
        while !bytes.is_empty() {
            self.0.reserve_capacity(bytes.len());
            while self.0.capacity() == 0 {
                let granted = poll_fn(|context| self.0.poll_capacity(context)).await;
                granted.ok_or(io::ErrorKind::BrokenPipe)?.map_err(io::Error::other)?;
            }
            let part = bytes.split_to(self.0.capacity().min(bytes.len()));
            self.0.send_data(part, false).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Waits until the other side cancels the operation or disconnects.
    pub async fn cancelled(&mut self) -> io::Error {
        let _ = poll_fn(|context| self.0.poll_reset(context)).await;
        io::Error::other("the operation was cancelled")
    }
}

/// The receiving half of an operation.
pub struct Receiver {
    stream: h2::RecvStream,
    buffer: BytesMut,
}

impl Receiver {
    pub fn new(stream: h2::RecvStream) -> Self {
        Self { stream, buffer: BytesMut::new() }
    }

    /// The next frame. Every operation has a last message, so the end of the stream is an error. Safe to cancel.
    pub async fn receive(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = Frame::decode(&mut self.buffer)? {
                return Ok(frame);
            }
            let data =
                self.stream.data().await.ok_or(io::ErrorKind::UnexpectedEof)?.map_err(io::Error::other)?;
            self.stream.flow_control().release_capacity(data.len()).map_err(io::Error::other)?;
            self.buffer.extend_from_slice(&data);
        }
    }
}
