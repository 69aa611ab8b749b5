//! Calls any RPC with an encoded request. On the wire, every kind of RPC is a bidirectional stream.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;

use crate::api_client::{Bearer, request};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRIES_MAX: u32 = 10;

/// The result of a call.
pub(super) struct Response {
    pub(super) status: Status,
    /// All response messages, concatenated.
    pub(super) bytes: Vec<u8>,
}

impl Response {
    /// Whether the messages or the error contain `text`.
    pub(super) fn mentions(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.bytes).contains(text) || format!("{:?}", self.status).contains(text)
    }
}

/// Waits and repeats the call while the rate limit refuses it, which depends on the machine's speed.
pub(super) async fn call(channel: &Channel, bearer: &Bearer, path: &str, message: &[u8]) -> Response {
    let mut response = call_once(channel, bearer, path, message).await;
    for _ in 0..RETRIES_MAX {
        let Some(delay) = retry_delay(&response.status) else { break };
        tokio::time::sleep(delay).await;
        response = call_once(channel, bearer, path, message).await;
    }
    response
}

fn retry_delay(status: &Status) -> Option<Duration> {
    let milliseconds = status.metadata().get("retry-after-ms")?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_millis(milliseconds))
}

/// Sends one message, and reads the response to its end.
async fn call_once(channel: &Channel, bearer: &Bearer, path: &str, message: &[u8]) -> Response {
    let mut bytes = Vec::new();
    let exchange = async {
        let mut client = Grpc::new(channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let route = path.parse().map_err(|_| Status::internal("invalid path"))?;
        // The end of a session's input would cancel the session.
        let rest =
            if path.ends_with("/Session") { stream::pending().boxed() } else { stream::empty().boxed() };
        let input = stream::iter([message.to_vec()]).chain(rest);
        let mut output = client.streaming(request(bearer, input), route, Raw).await?.into_inner();
        while let Some(message) = output.message().await? {
            bytes.extend(message);
            // This stream never ends.
            if path == "/grpc.health.v1.Health/Watch" {
                break;
            }
        }
        Ok(())
    };
    let result = timeout(CALL_TIMEOUT, exchange).await;
    let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("the call did not end")));
    Response { status: result.err().unwrap_or_else(|| Status::ok("")), bytes }
}

/// A codec that passes bytes through.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).to_vec()))
    }
}
