//! Tests with a fake `nix` that records its arguments.

use std::assert_matches;

use blixard_model::{Sha256Hash, StorePath};

use super::*;
use crate::testing::install;

const NAR_BYTES: &[u8] = b"arbitrary source bytes; the upload spool never parses them";

struct Fixture {
    dir: tempfile::TempDir,
    spool: Arc<SpoolRoot>,
    source: ContentSource,
}

fn fixture(bytes_max: u64) -> Fixture {
    fixture_on(bytes_max, |_| Ok(Space { whole: 100 << 30, free: 50 << 30 }))
}

fn fixture_on(bytes_max: u64, space: SpaceOf) -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let script = r#"{ echo "$@"; cat "${3#file://}"/*.narinfo; } >> "${0%/*}/calls""#;
    let nix = install(dir.path(), "nix", script);
    let uploads = dir.path().join("uploads");
    let spool = Arc::new(SpoolRoot { space, ..SpoolRoot::new(nix, uploads, bytes_max) });
    let nar_hash = Sha256Hash::of(NAR_BYTES);
    let source = ContentSource::new(StorePath::of_source(nar_hash).unwrap(), nar_hash).unwrap();
    Fixture { dir, spool, source }
}

impl Fixture {
    async fn send(&self, pieces: &[&[u8]]) -> Result<(), TakeError> {
        let mut incoming = self.spool.take(self.source.clone()).await?;
        for piece in pieces {
            incoming.piece(piece).await?;
        }
        incoming.finish().await
    }

    /// Returns the recorded arguments and narinfo files.
    fn calls(&self) -> String {
        fs::read_to_string(self.dir.path().join("calls")).unwrap_or_default()
    }

    fn is_empty(&self) -> bool {
        fs::read_dir(self.dir.path().join("uploads")).unwrap().next().is_none()
    }
}

#[tokio::test]
async fn upload_with_wrong_hash_never_reaches_nix() {
    let fixture = fixture(1 << 20);
    let mut other = NAR_BYTES.to_vec();
    other[7] ^= 1;
    for sent in [&other[..], b"", &NAR_BYTES[1..]] {
        let error = fixture.send(&[sent]).await.unwrap_err();
        let TakeError::WrongHash { path, wanted, found } = error else { panic!("{error}") };
        assert_eq!((&path, wanted), (fixture.source.path(), fixture.source.nar_hash()));
        assert_eq!(found, Sha256Hash::of(sent));
        assert!(fixture.is_empty(), "the spool is not empty");
    }
    assert_eq!(fixture.calls(), "");
}

#[tokio::test]
async fn valid_upload_is_registered_as_content_addressed() {
    let fixture = fixture(1 << 20);
    let (first, second) = NAR_BYTES.split_at(9);
    fixture.send(&[first, second]).await.unwrap();
    let calls = fixture.calls();
    assert!(calls.starts_with("copy --from file://"), "{calls}");
    assert!(calls.contains(&format!("StorePath: {}\n", fixture.source.path())), "{calls}");
    assert!(
        calls.contains(&format!("NarSize: {}\n", NAR_BYTES.len())) && calls.contains("CA: fixed:r:sha256:")
    );
    assert!(fixture.is_empty());
}

#[tokio::test]
async fn oversized_upload_is_rejected() {
    let fixture = fixture(16);
    let error = fixture.send(&[&NAR_BYTES[..16], &NAR_BYTES[16..17]]).await.unwrap_err();
    assert_matches!(error, TakeError::TooLarge { .. }, "{error}");
    assert!(fixture.calls().is_empty() && fixture.is_empty());
}

#[tokio::test]
async fn upload_respects_disk_reserve() {
    let fixture = fixture_on(1 << 20, |_| Ok(Space { whole: 100 << 30, free: (2 << 30) + 30 }));
    let error = fixture.send(&[&NAR_BYTES[..10], &NAR_BYTES[10..]]).await.unwrap_err();
    assert_matches!(error, TakeError::InsufficientCapacity { mib: 2048, .. }, "{error}");
    assert!(fixture.calls().is_empty() && fixture.is_empty());
}

#[tokio::test]
async fn concurrent_uploads_respect_disk_reserve() {
    let fixture = fixture_on(1 << 20, |_| Ok(Space { whole: 100 << 30, free: (2 << 30) + 30 }));
    let mut first = fixture.spool.take(fixture.source.clone()).await.unwrap();
    first.piece(&NAR_BYTES[..10]).await.unwrap();
    let mut other = fixture.spool.take(fixture.source.clone()).await.unwrap();
    let error = other.piece(&NAR_BYTES[..11]).await.unwrap_err();
    assert_matches!(error, TakeError::InsufficientCapacity { .. }, "{error}");
    drop((first, other));
    fixture.spool.take(fixture.source.clone()).await.unwrap().piece(&NAR_BYTES[..15]).await.unwrap();
}

#[tokio::test]
async fn sweep_removes_uploads_of_killed_daemon() {
    let fixture = fixture(1 << 20);
    let left = fixture.dir.path().join("uploads/0");
    fs::create_dir_all(&left).unwrap();
    fs::write(left.join(NAR), "half").unwrap();
    fixture.spool.sweep();
    assert!(!left.exists());
    fixture.send(&[NAR_BYTES]).await.unwrap();
}
