//! Source uploads with a real Nix.

use std::assert_matches;

use blixard_core::ports::nix::NixStore as _;
use blixard_core::ports::sources::{TakeError, UploadSpool as _};
use blixard_fakes::nix::upload_spool_contract::{nar_of_file, source_of, upload_spool_contract};

use super::fixture::NixFixture;

const BYTES_MAX: usize = 1 << 20;

#[tokio::test]
#[ignore = "needs a test host"]
async fn real_spool_passes_contract_and_leaves_no_files() {
    let fixture = NixFixture::with(|options| options.sources.upload_max = BYTES_MAX as u64);
    upload_spool_contract(&fixture.nix, &fixture.salt, BYTES_MAX).await.unwrap();
    let left = std::fs::read_dir(fixture.dir.path().join("uploads")).unwrap().count();
    assert_eq!(left, 0);
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn first_upload_removes_leftovers_of_earlier_daemon() {
    let fixture = NixFixture::new();
    let left = fixture.dir.path().join("uploads/7/source.nar");
    std::fs::create_dir_all(left.parent().unwrap()).unwrap();
    std::fs::write(&left, "left").unwrap();
    let source = source_of(&nar_of_file(b"unfinished")).unwrap();
    let incoming = fixture.nix.take(source).await.unwrap();
    assert!(!left.exists());
    drop(incoming);
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn invalid_nar_with_correct_hash_is_rejected() {
    let fixture = NixFixture::new();
    let bytes = b"this is no archive at all";
    let source = source_of(bytes).unwrap();
    let mut incoming = fixture.nix.take(source.clone()).await.unwrap();
    incoming.piece(bytes).await.unwrap();
    let refused = incoming.finish().await;
    assert_matches!(refused, Err(TakeError::Command(_)));
    assert_eq!(fixture.nix.missing(vec![source.path().clone()]).await.unwrap().len(), 1);
}
