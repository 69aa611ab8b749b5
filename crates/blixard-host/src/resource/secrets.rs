//! Fetches a VM's cluster secrets before it starts, and removes them when it stops.
//!
//! The files stay while the VM's unit exists, because systemd loads them again each time that it restarts the VM. They
//! are in memory, and only root can read them.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::time::Duration;

use blixard_api::v1::{FetchSecretsRequest, FetchSecretsResponse};
use blixard_core::fencing::assignment::RunIntent;
use blixard_model::{VmId, chain};
use tonic::Status;

use crate::Host;
use crate::files::ignore_missing;
use crate::server_stream::{is_transient, text_with_hint};

/// Longer than a server waits for a quorum, so that the server's own error arrives.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a VM's secrets are not on this host.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretsError {
    /// No server responded, or the cluster has no quorum. A later attempt may succeed.
    #[error("cannot fetch the VM's secrets: {0}")]
    Unavailable(String),
    #[error("cannot fetch the VM's secrets: {0}")]
    Refused(String),
    #[error("cannot write the VM's secrets to {0}")]
    Write(String, #[source] io::Error),
}

impl From<Status> for SecretsError {
    fn from(status: Status) -> Self {
        let text = text_with_hint(&status);
        if is_transient(&status) { Self::Unavailable(text) } else { Self::Refused(text) }
    }
}

/// Writes the files that the VM's unit loads as credentials.
pub(crate) async fn prepare(host: &Host, vm: &VmId, run: &RunIntent) -> Result<(), SecretsError> {
    if !run.spec.has_secret_keys() {
        return Ok(());
    }
    let fetched = tokio::time::timeout(FETCH_TIMEOUT, fetch(host, vm, run)).await;
    let mut response = fetched.map_err(|_| SecretsError::Unavailable("no response".to_owned()))??;
    let mut files = Vec::new();
    for name in run.spec.cluster_credentials() {
        let value = response.credentials.remove(name);
        let value = value.ok_or_else(|| SecretsError::Refused(format!("the response lacks {name}")))?;
        files.push((host.layout.vm_secret_file(vm, name), value.to_vec()));
    }
    let dir = host.layout.vm_secrets_dir(vm);
    let written = host.files().blocking(move || replace(&dir, &files)).await;
    written.map_err(|error| SecretsError::Write(host.layout.vm_secrets_dir(vm), error))
}

async fn fetch(host: &Host, vm: &VmId, run: &RunIntent) -> Result<FetchSecretsResponse, SecretsError> {
    let mut client = host.servers.secrets().await.map_err(|error| SecretsError::Unavailable(error.reason))?;
    let request = FetchSecretsRequest { vm: vm.to_string(), generation: run.generation.0 };
    Ok(client.fetch(request).await?.into_inner())
}

/// Removes a VM's secrets from this host.
pub(crate) async fn release(host: &Host, vm: &VmId) {
    let dir = host.layout.vm_secrets_dir(vm);
    if let Err(error) = host.files().blocking(move || ignore_missing(fs::remove_dir_all(dir))).await {
        tracing::warn!(%vm, error = chain(&error), "cannot remove the secrets of a stopped VM");
    }
}

fn replace(dir: &str, files: &[(String, Vec<u8>)]) -> io::Result<()> {
    ignore_missing(fs::remove_dir_all(dir))?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    files.iter().try_for_each(|(path, value)| {
        OpenOptions::new().write(true).create_new(true).mode(0o400).open(path)?.write_all(value)
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn new_files_are_private_and_replace_old_ones() {
        let root = tempfile::tempdir().unwrap();
        let dir = format!("{}/secrets/shop.web", root.path().display());
        let (old, new) = (format!("{dir}/old.value"), format!("{dir}/new.value"));
        replace(&dir, &[(old.clone(), b"1".to_vec())]).unwrap();
        replace(&dir, &[(new.clone(), b"2".to_vec())]).unwrap();
        assert!(!fs::exists(old).unwrap());
        let mode = |path: &str| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&dir), mode(&new)), (0o700, 0o400));
    }

    #[test]
    fn only_unavailable_cluster_is_retried() {
        assert_matches!(SecretsError::from(Status::unavailable("")), SecretsError::Unavailable(_));
        assert_matches!(SecretsError::from(Status::permission_denied("")), SecretsError::Refused(_));
    }
}
