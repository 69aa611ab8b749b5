use std::assert_matches;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use blixard_model::Sha256Hash;
use nix_archive::nar::hash_path;
use proptest::prelude::*;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use super::parse::{Chunk, NarStream, Piece, PiecesError, read_pieces};
use super::unpack::{UnpackError, Unpacker};
use super::*;

/// A model of a file tree.
#[derive(Debug, Clone)]
enum Tree {
    File { contents: Vec<u8>, executable: bool },
    Link(Vec<u8>),
    Dir(BTreeMap<Vec<u8>, Tree>),
}

/// An independent NAR encoder, written from the format's definition (Dolstra's thesis, figure 5.2).
fn reference(tree: &Tree) -> Vec<u8> {
    fn text(out: &mut Vec<u8>, bytes: &[u8]) {
        out.extend((bytes.len() as u64).to_le_bytes());
        out.extend(bytes);
        out.resize(out.len().next_multiple_of(8), 0);
    }
    fn node(out: &mut Vec<u8>, tree: &Tree) {
        text(out, b"(");
        text(out, b"type");
        match tree {
            Tree::File { contents, executable } => {
                text(out, b"regular");
                if *executable {
                    text(out, b"executable");
                    text(out, b"");
                }
                text(out, b"contents");
                text(out, contents);
            }
            Tree::Link(target) => {
                text(out, b"symlink");
                text(out, b"target");
                text(out, target);
            }
            Tree::Dir(children) => {
                text(out, b"directory");
                for (name, child) in children {
                    text(out, b"entry");
                    text(out, b"(");
                    text(out, b"name");
                    text(out, name);
                    text(out, b"node");
                    node(out, child);
                    text(out, b")");
                }
            }
        }
        text(out, b")");
    }
    let mut out = Vec::new();
    text(&mut out, b"nix-archive-1");
    node(&mut out, tree);
    out
}

fn make(tree: &Tree, at: &Path) {
    match tree {
        Tree::File { contents, executable } => {
            fs::write(at, contents).unwrap();
            fs::set_permissions(at, Permissions::from_mode(if *executable { 0o755 } else { 0o644 })).unwrap();
        }
        Tree::Link(target) => symlink(std::ffi::OsStr::from_bytes(target), at).unwrap(),
        Tree::Dir(children) => {
            fs::create_dir(at).unwrap();
            for (name, child) in children {
                make(child, &at.join(std::ffi::OsStr::from_bytes(name)));
            }
        }
    }
}

fn trees() -> impl Strategy<Value = Tree> {
    let name = proptest::collection::vec(prop_oneof![1..=b'.' - 1, b'0'..=255_u8], 1..40);
    let bytes = proptest::collection::vec(any::<u8>(), 0..300);
    let leaf = prop_oneof![
        (bytes, any::<bool>()).prop_map(|(contents, executable)| Tree::File { contents, executable }),
        proptest::collection::vec(1..=255_u8, 1..80).prop_map(Tree::Link),
    ];
    leaf.prop_recursive(4, 40, 6, move |inner| {
        proptest::collection::btree_map(name.clone(), inner, 0..6).prop_map(Tree::Dir)
    })
}

fn packed(path: &Path) -> Vec<u8> {
    let mut nar = Vec::new();
    let mut ended = false;
    pack(path, |chunk, last| {
        assert!(!ended && chunk.len() <= CHUNK);
        nar.extend_from_slice(&chunk);
        ended = last;
        Ok(())
    })
    .unwrap();
    assert!(ended);
    nar
}

/// Returns a stream that delivers `nar` in chunks of the given size.
fn stream(nar: &[u8], chunk: usize, ends: bool) -> NarStream {
    let (sender, receiver) = mpsc::channel(nar.len() / chunk + 2);
    for part in nar.chunks(chunk) {
        sender.try_send(Chunk { path: 0, data: Bytes::copy_from_slice(part), last: false }).unwrap();
    }
    if ends {
        sender.try_send(Chunk { path: 0, data: Bytes::new(), last: true }).unwrap();
    }
    let mut stream = NarStream::new(receiver);
    assert_eq!(stream.next_nar(), Some(0));
    stream
}

fn open(dir: &Path) -> OwnedFd {
    rustix::process::umask(rustix::fs::Mode::empty());
    File::open(dir).unwrap().into()
}

fn unpacker(dir: &Path, nar: &[u8], chunk: usize) -> Result<(Sha256Hash, u64), String> {
    let store = open(dir);
    let mut unpacker = Unpacker::new(&store, "tree", nar.len() as u64);
    let mut refused = None;
    let read = read_pieces(&mut stream(nar, chunk, true), |piece| {
        unpacker.take(piece).map_err(|error| {
            refused = Some(error.to_string());
            io::ErrorKind::InvalidData.into()
        })
    });
    match (read, refused) {
        (_, Some(refused)) => Err(refused),
        (Err(error), None) => Err(error.to_string()),
        (Ok(()), None) => unpacker.finish().map_err(|error| error.to_string()),
    }
}

fn check_stored(path: &Path) {
    let metadata = fs::symlink_metadata(path).unwrap();
    assert_eq!(metadata.mtime(), 1, "{}", path.display());
    if metadata.is_symlink() {
        return;
    }
    assert!([0o444, 0o555].contains(&(metadata.mode() & 0o7777)), "{:o}", metadata.mode());
    if metadata.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            check_stored(&entry.unwrap().path());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn trees_match_reference_nar_and_round_trip(
        tree in trees(),
        chunk in 1..5000_usize,
    ) {
        // Unlike some other file systems, tmpfs accepts names that are not UTF-8.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        make(&tree, &dir.path().join("before"));
        let nar = packed(&dir.path().join("before"));
        prop_assert_eq!(&nar, &reference(&tree));
        let (hash, size) = unpacker(dir.path(), &nar, chunk).unwrap();
        prop_assert_eq!(hash, Sha256Hash(Sha256::digest(&nar).into()));
        prop_assert_eq!(size, nar.len() as u64);
        let after = dir.path().join("tree");
        prop_assert_eq!(packed(&after), nar);
        check_stored(&after);
    }

    #[test]
    fn corrupt_or_truncated_nar_never_matches_hash(
        tree in trees(),
        at in any::<prop::sample::Index>(),
        flip in 1..=255_u8,
    ) {
        let nar = reference(&tree);
        let good = Sha256Hash(Sha256::digest(&nar).into());
        let mut changed = nar.clone();
        changed[at.index(nar.len())] ^= flip;
        let dir = tempfile::tempdir().unwrap();
        prop_assert_ne!(unpacker(dir.path(), &changed, 999).ok().map(|(hash, _)| hash), Some(good));
        let dir = tempfile::tempdir().unwrap();
        prop_assert!(unpacker(dir.path(), &nar[..at.index(nar.len())], 999).is_err());
        let only_below: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        prop_assert!(only_below.is_empty() || only_below == ["tree"]);
    }
}

#[test]
fn file_larger_than_chunk_is_streamed() {
    let dir = tempfile::tempdir().unwrap();
    let contents: Vec<u8> = (0..251).cycle().take(3 * CHUNK + 5).collect();
    fs::write(dir.path().join("before"), contents).unwrap();
    let nar = packed(&dir.path().join("before"));
    let expected = hash_path(&dir.path().join("before"), CaseHack::Disabled).unwrap();
    let (hash, size) = unpacker(dir.path(), &nar, 100_000).unwrap();
    assert_eq!((hash.0, size), (expected.sha256, expected.size));
}

#[test]
fn stream_distinguishes_lost_connection_from_malformed_nar() {
    let nar = reference(&Tree::Link(b"x".to_vec()));
    let (sender, receiver) = mpsc::channel(8);
    for _ in 0..2 {
        sender.try_send(Chunk { path: 0, data: nar.clone().into(), last: true }).unwrap();
    }
    sender.try_send(Chunk { path: 0, data: Bytes::copy_from_slice(&nar[..20]), last: false }).unwrap();
    drop(sender);
    let mut stream = NarStream::new(receiver);
    for _ in 0..2 {
        assert_eq!(stream.next_nar(), Some(0));
        read_pieces(&mut stream, |_| Ok(())).unwrap();
    }
    assert_eq!(stream.next_nar(), Some(0));
    assert_matches!(read_pieces(&mut stream, |_| Ok(())), Err(PiecesError::Interrupted));
    assert_eq!(stream.next_nar(), None);
    let mut truncated = self::stream(&nar[..20], 7, true);
    assert_matches!(read_pieces(&mut truncated, |_| Ok(())), Err(PiecesError::Malformed(_)));
}

/// Pieces that a compromised daemon could send. None may escape the tree.
#[test]
fn unpacker_rejects_invalid_piece_sequences() {
    let dir = |name| Piece::Directory { name };
    let file = |name, size| Piece::File { name, executable: false, size };
    let link = |name, target| Piece::Symlink { name, target };
    let long = [b'x'; 256];
    let cases: [(&[Piece<'_>], &str); 19] = [
        (&[dir(b""), file(b"..", 0)], "invalid file name"),
        (&[dir(b""), file(b".", 0)], "invalid file name"),
        (&[dir(b""), file(b"", 0)], "invalid file name"),
        (&[dir(b""), file(b"a/b", 0)], "invalid file name"),
        (&[dir(b""), file(b"../etc", 0)], "invalid file name"),
        (&[dir(b""), file(b"/etc/passwd", 0)], "invalid file name"),
        (&[dir(b""), dir(b"a\0b")], "invalid file name"),
        (&[dir(b""), link(&long, b"x")], "invalid file name"),
        (&[dir(b""), link(b"b", b"x"), link(b"a", b"x")], "sorted"),
        (&[dir(b""), link(b"a", b"/etc"), dir(b"a")], "sorted"),
        (&[dir(b""), link(b"a", b"/etc"), Piece::Up, file(b"", 0)], "two roots"),
        (&[file(b"x", 0)], "root has a name"),
        (&[file(b"", 3), Piece::Data(b"four")], "more data"),
        (&[file(b"", 3), Piece::Up], "ends early"),
        (&[Piece::Up], "never began"),
        (&[Piece::Data(b"x")], "outside a file"),
        (&[file(b"", u64::MAX)], "exceeds the NAR size"),
        (&[link(b"", b"a\0b")], "invalid symlink target"),
        (&[link(b"", b"")], "invalid symlink target"),
    ];
    for (pieces, reason) in cases {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let mut unpacker = Unpacker::new(&store, "tree", 10_000);
        let taken = pieces.iter().try_for_each(|piece| unpacker.take(*piece));
        let Err(UnpackError::Bad(message)) = taken else { panic!("{pieces:?}: {taken:?}") };
        assert!(message.contains(reason), "{pieces:?}: {message}");
    }
}

#[test]
fn oversized_truncated_and_deep_trees_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut large = Unpacker::new(&store, "large", 600);
    let fill = (0..100_u8).try_for_each(|at| match at {
        0 => large.take(Piece::Directory { name: b"" }),
        at => large.take(Piece::Symlink { name: &[at], target: b"x" }).or_else(|error| match at {
            b'.' | b'/' => Ok(()),
            _ => Err(error),
        }),
    });
    assert!(fill.unwrap_err().to_string().contains("more than 600"));
    let mut open_ended = Unpacker::new(&store, "open", 600);
    open_ended.take(Piece::Directory { name: b"" }).unwrap();
    assert!(open_ended.finish().is_err());
    let mut deep = Unpacker::new(&store, "deep", 1 << 20);
    deep.take(Piece::Directory { name: b"" }).unwrap();
    let down = (0..100).try_for_each(|_| deep.take(Piece::Directory { name: b"d" }));
    assert!(down.unwrap_err().to_string().contains("deep"));
}

#[test]
fn unpacker_never_follows_symlinks_or_overwrites() {
    let dir = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    symlink(outside.path(), dir.path().join("tree")).unwrap();
    let store = open(dir.path());
    for piece in [
        Piece::Directory { name: b"" },
        Piece::File { name: b"", executable: true, size: 0 },
        Piece::Symlink { name: b"", target: b"x" },
    ] {
        let taken = Unpacker::new(&store, "tree", 1000).take(piece);
        assert_matches!(taken, Err(UnpackError::Write(_)));
    }
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}
