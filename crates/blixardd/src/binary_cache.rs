//! Runs the optional binary cache.
//!
//! No guest depends on it, so errors are logged and retried, and never stop the daemon.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use blixard_closure::{Cache, CacheOptions};
use blixard_core::ports::nix::NixStore;
use blixard_core::ports::signer::Signer;
use blixard_model::chain;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::config::{self, Config};

/// The file in the data directory that holds the binary cache's public key. Nix clients add its contents to
/// `trusted-public-keys`.
const PUBLIC_KEY: &str = "cache-key.pub";
/// Delay before retrying to start the binary cache. It is short, so that the cache starts soon after the operator fixes
/// the problem.
const START_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Why the node's Nix binary cache cannot start.
#[derive(Debug, thiserror::Error)]
enum CacheError {
    #[error("cannot use the token in {} (`cache.token_file`)", .file.display())]
    Token { file: PathBuf, source: io::Error },
    #[error("cannot write the binary cache's public key to {}", .file.display())]
    PublicKey { file: PathBuf, source: io::Error },
    #[error("cannot listen on {listen} (`cache.listen`)")]
    Listen { listen: SocketAddr, source: io::Error },
}

pub(crate) struct BinaryCache {
    listen: SocketAddr,
    config: config::Cache,
    key_name: String,
    public_key: PathBuf,
    store: Arc<dyn NixStore>,
    signer: Arc<dyn Signer>,
    retry_delay: Duration,
}

impl BinaryCache {
    /// Creates the binary cache, or returns `None` if `cache.listen` is not set.
    pub(crate) fn of(
        config: &Config,
        node: &str,
        store: Arc<dyn NixStore>,
        signer: Arc<dyn Signer>,
    ) -> Option<Self> {
        let listen = config.cache.listen?;
        let key_name = config.cache.key_name.clone().unwrap_or_else(|| format!("blixard-{node}"));
        let public_key = config.storage.data_dir.join(PUBLIC_KEY);
        let (config, retry_delay) = (config.cache.clone(), START_RETRY_DELAY);
        Some(Self { listen, config, key_name, public_key, store, signer, retry_delay })
    }

    /// Serves the binary cache, retrying until it starts. Never returns.
    pub(crate) async fn serve(self) {
        let mut last_logged = String::new();
        loop {
            match self.open().await {
                Ok((cache, listener)) => {
                    tracing::info!(listen = %self.listen, key = cache.public_key(), "serving a binary cache");
                    return cache.serve(listener).await;
                }
                Err(error) => {
                    let error = chain(&error);
                    if error != last_logged {
                        tracing::warn!(error, "cannot start the binary cache; retrying");
                        last_logged = error;
                    }
                }
            }
            sleep(self.retry_delay).await;
        }
    }

    async fn open(&self) -> Result<(Cache, TcpListener), CacheError> {
        let token = self.config.token_file.as_deref().map(token).transpose()?;
        let options = CacheOptions { key_name: self.key_name.clone(), token };
        let cache = Cache::new(Arc::clone(&self.store), Arc::clone(&self.signer), options);
        let file = &self.public_key;
        let unwritten = |source| CacheError::PublicKey { file: file.clone(), source };
        fs::write(file, format!("{}\n", cache.public_key())).map_err(unwritten)?;
        let listen = self.listen;
        let listener = TcpListener::bind(listen).await;
        Ok((cache, listener.map_err(|source| CacheError::Listen { listen, source })?))
    }
}

fn token(file: &Path) -> Result<String, CacheError> {
    let failed = |source: io::Error| CacheError::Token { file: file.to_owned(), source };
    let token = crate::file::read_text(file).map_err(failed)?.trim().to_owned();
    if token.is_empty() {
        return Err(failed(io::Error::new(io::ErrorKind::InvalidData, "the file is empty")));
    }
    Ok(token)
}

#[cfg(test)]
mod tests {

    use blixard_closure::FileSigner;
    use blixard_fakes::nix::FakeNix;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::select;

    use super::*;
    use crate::system::KernelEntropy;

    /// Waits until the port is open, and returns the status line of a request.
    async fn answer(listen: SocketAddr) -> String {
        let mut stream = loop {
            match TcpStream::connect(listen).await {
                Ok(stream) => break stream,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        let ask = "GET /nix-cache-info HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n";
        stream.write_all(ask.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer.lines().next().unwrap_or_default().to_owned()
    }

    #[tokio::test]
    async fn cache_starts_once_token_and_address_are_available() {
        let dir = tempfile::tempdir().unwrap();
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listen = taken.local_addr().unwrap();
        let token_file = dir.path().join("token");
        let mut config = Config::default();
        config.storage.data_dir = dir.path().to_owned();
        config.cache.listen = Some(listen);
        config.cache.token_file = Some(token_file.clone());
        let signer = Arc::new(FileSigner::open(dir.path(), &KernelEntropy).unwrap());
        let mut cache = BinaryCache::of(&config, "n1", Arc::new(FakeNix::default()), signer).unwrap();
        cache.retry_delay = Duration::from_millis(1);
        assert!(matches!(cache.open().await, Err(CacheError::Token { .. })));
        fs::write(&token_file, "open sesame\n").unwrap();
        assert!(matches!(cache.open().await, Err(CacheError::Listen { .. })));
        let free_port = async {
            // `serve` is polled first, and is waiting to retry.
            drop(taken);
            answer(listen).await
        };
        let answered = select! {
            biased;
            () = cache.serve() => panic!("the cache stopped"),
            answered = free_port => answered,
        };
        assert_eq!(answered, "HTTP/1.1 401 Unauthorized");
        let key = fs::read_to_string(dir.path().join(PUBLIC_KEY)).unwrap();
        assert!(key.starts_with("blixard-n1:"), "{key}");
    }
}
