//! Entry points for `cargo fuzz`, covering every parser of untrusted input. Each panics when an invariant is violated.

use blixard_api::v1::ManifestPart;
use blixard_convert::ManifestReader;
use blixard_core::deploy::state::signature::NodeKey;
use blixard_model::{ClosureRef, Sha256Hash};
use bytes::Bytes;
use prost::Message as _;
use tokio::sync::mpsc;

use crate::nar::hasher::NarHasher;
use crate::nar::parse::{Chunk, NarStream, Piece, read_pieces};
use crate::nar::put_string;
use crate::{cache, import};

/// Fuzzes peer messages and the protocol between the daemon and the importer.
pub fn wire(data: &[u8]) {
    let zero = Sha256Hash([0; 32]);
    if let Ok(part) = ManifestPart::decode(data)
        && let Ok(root) = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-a".parse()
    {
        let closure = ClosureRef { root, nar_hash: zero, closure_digest: zero, path_count: 64, nar_size: 0 };
        let mut reader = ManifestReader::new(&closure);
        if reader.push(part).is_ok() {
            assert!(reader.finish().is_err(), "a manifest matched the all-zero digest");
        }
    }
    let (mut input, mut buffer) = (data, Vec::new());
    while let Ok(Some(_)) = import::frame::read(&mut input, &mut buffer) {}
    if let Ok(text) = std::str::from_utf8(data) {
        if let Some(record) = import::record::from_line(text) {
            assert_eq!(import::record::from_line(&import::record::to_line(&record)), Some(record));
        }
        let _ = import::Answer::parse(text);
    }
}

/// NAR keywords, so that random input gets past the header.
const WORDS: [&[u8]; 16] = [
    b"nix-archive-1",
    b"(",
    b")",
    b"type",
    b"regular",
    b"directory",
    b"symlink",
    b"executable",
    b"",
    b"contents",
    b"target",
    b"entry",
    b"name",
    b"node",
    b"..",
    b"a/b",
];

/// Turns random bytes into NAR-like input: each byte selects a keyword, a short string or raw bytes.
fn nar_like(data: &[u8]) -> Vec<u8> {
    let (mut out, mut rest) = (Vec::new(), data);
    while let Some((first, more)) = rest.split_first() {
        let length = usize::from(first % 32).min(more.len());
        let (taken, left) = more.split_at(length);
        rest = match first / 32 {
            0..=3 => {
                put_string(&mut out, WORDS.get(usize::from(first % 16)).copied().unwrap_or_default());
                more
            }
            4 | 5 => {
                put_string(&mut out, taken);
                left
            }
            _ => {
                out.extend(taken);
                left
            }
        };
    }
    out
}

/// Fuzzes the NAR parser. An accepted NAR must hash to the hash of its input.
pub fn nar(data: &[u8]) {
    match data.split_first() {
        Some((0, rest)) => read_nar(&Bytes::copy_from_slice(rest)),
        _ => read_nar(&nar_like(data).into()),
    }
}

fn read_nar(data: &Bytes) {
    let (sender, chunks) = mpsc::channel(2);
    let sent = sender.try_send(Chunk { path: 0, data: data.clone(), last: true });
    assert!(sent.is_ok(), "the channel is full");
    let mut stream = NarStream::new(chunks);
    let _ = stream.next_nar();
    let mut hasher = NarHasher::new();
    let mut open = None;
    let read = read_pieces(&mut stream, |piece| {
        match piece {
            Piece::Directory { name } => hasher.start_directory(name),
            Piece::Up => hasher.end(),
            Piece::Symlink { name, target } => hasher.symlink(name, target),
            Piece::File { name, executable, size } => {
                hasher.start_file(name, executable, size);
                open = Some((size, size));
            }
            Piece::Data(bytes) => {
                hasher.data(bytes);
                open = open.map(|(size, left)| (size, left - bytes.len() as u64));
            }
        }
        if let Some((size, 0)) = open {
            hasher.end_file(size);
            open = None;
        }
        Ok(())
    });
    if read.is_ok() {
        assert_eq!(hasher.finish(), Sha256Hash::of(data), "the parsed NAR differs from the input");
    }
}

struct Unsigned;

impl blixard_core::ports::signer::Signer for Unsigned {
    fn key(&self) -> NodeKey {
        NodeKey([0; 32])
    }

    fn sign(&self, _: &[u8]) -> [u8; 64] {
        [0; 64]
    }
}

/// Fuzzes binary cache requests and the narinfo writer.
pub fn narinfo(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    cache::fuzz(text);
    if let Some(record) = import::record::from_line(text)
        && let Ok(written) = cache::narinfo::write(&record, "key", &Unsigned)
    {
        let read = nix_narinfo::NarInfo::parse_in(&nix_derivation::StoreDir::default(), &written);
        assert!(read.is_ok_and(|read| read.nar_size() == record.nar_size), "{text}");
    }
}
