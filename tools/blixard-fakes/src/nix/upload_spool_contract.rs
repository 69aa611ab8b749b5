//! The contract of the upload spool: a source is stored atomically, and only if its hash matches.

use anyhow::{Context as _, Result, ensure};
use blixard_core::ports::nix::NixStore;
use blixard_core::ports::sources::{ContentSource, TakeError, UploadSpool};
use blixard_model::{Sha256Hash, StorePath};

/// The NAR of one file with this content, as Nix writes it.
pub fn nar_of_file(content: &[u8]) -> Vec<u8> {
    let mut nar = Vec::new();
    let words: [&[u8]; 7] = [b"nix-archive-1", b"(", b"type", b"regular", b"contents", content, b")"];
    for word in words {
        nar.extend_from_slice(&(word.len() as u64).to_le_bytes());
        nar.extend_from_slice(word);
        nar.resize(nar.len().next_multiple_of(8), 0);
    }
    nar
}

/// Returns the content-addressed source for this NAR.
pub fn source_of(nar: &[u8]) -> Result<ContentSource> {
    let hash = Sha256Hash::of(nar);
    Ok(ContentSource::new(StorePath::of_source(hash)?, hash)?)
}

/// Runs the contract. `salt` makes the sources unique to one run, and `bytes_max` is the spool's size limit.
pub async fn upload_spool_contract<T: UploadSpool + NixStore>(
    nix: &T,
    salt: &str,
    bytes_max: usize,
) -> Result<()> {
    let nar = nar_of_file(format!("a source of {salt}").as_bytes());
    let source = source_of(&nar)?;
    let absent =
        || async { Ok::<_, anyhow::Error>(!nix.missing(vec![source.path().clone()]).await?.is_empty()) };

    let mut dropped = nix.take(source.clone()).await?;
    dropped.piece(&nar).await?;
    drop(dropped);
    ensure!(absent().await?, "an unfinished upload reached the store");

    let short = send(nix, &source, &[nar.get(..nar.len() - 8).unwrap_or_default()]).await;
    ensure!(matches!(short, Err(TakeError::WrongHash { .. })), "a truncated source: {short:?}");
    let other = send(nix, &source, &[&nar_of_file(b"another")]).await;
    ensure!(matches!(other, Err(TakeError::WrongHash { .. })), "another source: {other:?}");
    ensure!(absent().await?, "a source with a wrong hash reached the store");

    let large = send(nix, &source, &vec![[0_u8; 1024].as_slice(); bytes_max / 1024 + 1]).await;
    ensure!(matches!(large, Err(TakeError::TooLarge { .. })), "a source that is too large: {large:?}");

    for again in ["first", "again"] {
        let pieces: Vec<&[u8]> = nar.chunks(7).collect();
        send(nix, &source, &pieces).await.with_context(|| format!("a valid source, {again}"))?;
        let hash = nix.nar_hash(source.path().clone()).await?;
        ensure!(hash == Some(source.nar_hash()), "{again}: the store has {hash:?}");
    }
    Ok(())
}

async fn send<T: UploadSpool>(spool: &T, source: &ContentSource, pieces: &[&[u8]]) -> Result<(), TakeError> {
    let mut incoming = spool.take(source.clone()).await?;
    for piece in pieces {
        incoming.piece(piece).await?;
    }
    incoming.finish().await
}
