//! Corrupts every byte of valid input from a guest. The host's side must neither panic nor hang.
#![cfg(test)]

mod inputs;

use blixard_guest::archive;
use blixard_guest::wire::{Control, Frame};

fn corruptions(valid: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..valid.len()).flat_map(move |at| {
        let flipped = |mask: u8| [&valid[..at], &[valid[at] ^ mask], &valid[at + 1..]].concat();
        [valid[..at].to_vec(), flipped(1), flipped(0xff)]
    })
}

#[tokio::test]
async fn corrupt_connection_ends_cleanly() {
    let frames = [Frame::Data("hello".into()), Control::Exit(3).into()];
    let payload = frames.iter().flat_map(|frame| frame.encode().unwrap()).collect::<Vec<u8>>();
    // HTTP/2 frames: empty settings, the status 200, and the data of stream 1.
    let (settings, status) = ([0, 0, 0, 4, 0, 0, 0, 0, 0], [0, 0, 1, 1, 4, 0, 0, 0, 1, 0x88]);
    let data = [0, 0, u8::try_from(payload.len()).unwrap(), 0, 1, 0, 0, 0, 1];
    let valid = [settings.as_slice(), &status, &data, &payload].concat();
    assert_eq!(inputs::receive(&valid).await, frames);
    for bytes in corruptions(&valid) {
        inputs::receive(&bytes).await;
    }
}

#[tokio::test]
async fn corrupt_archive_creates_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("file"), "contents").unwrap();
    let first = archive::pack(dir.path().to_owned(), archive::Holes::Kept).next_part().await.unwrap();
    let Some(archive::Part::Chunk(valid)) = first else { panic!("{first:?}") };
    for bytes in corruptions(&valid[..1100]) {
        inputs::unpack(&bytes);
    }
}
