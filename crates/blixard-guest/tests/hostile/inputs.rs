//! Passes arbitrary bytes from a guest to the host's side of the channel. The fuzz target `guest` includes this file.

use blixard_guest::wire::{Frame, Request};
use blixard_guest::{archive, handshake, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub(crate) const NONCE: [u8; 8] = [1; 8];

/// Unpacks the bytes as an archive, which must create nothing but its target.
pub(crate) fn unpack(bytes: &[u8]) {
    let dir = tempfile::tempdir().unwrap();
    let destination = archive::Destination::Path { target: dir.path().to_owned(), name: "copy".to_owned() };
    let is_copied = archive::read_archive(bytes, destination).is_ok();
    let names: Vec<_> =
        std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["copy"][..usize::from(is_copied)]);
}

/// Sends the bytes as everything that follows the agent's reply, and returns the frames that the host receives.
pub(crate) async fn receive(bytes: &[u8]) -> Vec<Frame> {
    let (host, mut guest) = tokio::io::duplex(1 << 20);
    guest.write_all(&[b"\0blixard-guest-1\0".as_slice(), &NONCE].concat()).await.unwrap();
    let (client, connection) = handshake::connect(host, NONCE).await.unwrap();
    let mut frames = Vec::new();
    let operation = async {
        let Ok((_sender, mut receiver)) = stream::open(client, Request::Dial { port: 1 }).await else {
            return;
        };
        while let Ok(frame) = receiver.receive().await {
            frames.push(frame);
        }
    };
    let agent = async {
        // Wait for the request, whose JSON ends with a brace.
        while guest.read_u8().await.unwrap() != b'}' {}
        let _ = guest.write_all(&bytes[..bytes.len().min(1 << 19)]).await;
        let _ = guest.shutdown().await;
    };
    let _ = tokio::join!(connection, operation, agent);
    frames
}
