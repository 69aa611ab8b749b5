//! Finds a VM's secret files (systemd credentials) and generates the unit settings that load them.
//!
//! The daemon never reads the files. systemd loads them at unit start into memory that only the unit's account can
//! access (systemd.exec(5), "Credentials").

use std::io::ErrorKind;

use blixard_core::host::unit::CREDENTIALS_DIR;
use blixard_core::ports::units::{Credential, SEALED, UnitError};

use super::settings::Setting;

/// systemd keeps each unit's credentials in a subdirectory of this directory.
pub(crate) const STORE: &str = "/run/credentials";
/// systemd's size limit for all credentials of a unit together.
const SIZE_MAX: u64 = 1 << 20;
/// The mount flag for a recursive bind mount, which is the default of `BindReadOnlyPaths=`.
const MS_REC: u64 = 16384;

/// A systemd credential for a VM whose file exists on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Found {
    name: String,
    file: String,
    form: Form,
    /// The credential's size in bytes. It is 0 for an encrypted file, whose plain size is unknown.
    size: u64,
}

/// Whether a credential file is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Plain,
    Sealed,
}

/// Finds the file of each of a VM's secrets (systemd credentials), preferring an encrypted file to a plain one.
pub(crate) async fn find(credentials: &[Credential]) -> Result<Vec<Found>, UnitError> {
    let (mut found, mut total) = (Vec::new(), 0);
    for credential in credentials {
        let located = find_one(credential).await?;
        total += located.size;
        if total > SIZE_MAX {
            let problem = format!(
                "brings the VM's credentials to {total} bytes, above systemd's limit of 1 MiB for all of them"
            );
            return Err(UnitError::Credential { name: located.name, file: located.file, problem });
        }
        found.push(located);
    }
    Ok(found)
}

async fn find_one(Credential { name, file }: &Credential) -> Result<Found, UnitError> {
    for (file, form) in [(format!("{file}{SEALED}"), Form::Sealed), (file.clone(), Form::Plain)] {
        let unfit =
            |problem: String| UnitError::Credential { name: name.clone(), file: file.clone(), problem };
        match tokio::fs::metadata(&file).await {
            Ok(metadata) if !metadata.is_file() => return Err(unfit("is not a regular file".to_owned())),
            Ok(metadata) if form == Form::Plain && metadata.len() > SIZE_MAX => {
                return Err(unfit("is larger than systemd's limit of 1 MiB".to_owned()));
            }
            Ok(metadata) => {
                let size = if form == Form::Plain { metadata.len() } else { 0 };
                return Ok(Found { name: name.clone(), file, form, size });
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Err(error) => return Err(unfit(error.to_string())),
        }
    }
    Err(UnitError::NoCredential { name: name.clone(), file: file.clone() })
}

/// Returns the systemd unit settings that load a VM's credentials and mount them at the path where the VM's start
/// script expects them.
pub(crate) fn settings(unit: &str, found: &[Found]) -> Vec<Setting> {
    if found.is_empty() {
        return Vec::new();
    }
    let of = |form: Form| {
        let chosen = found.iter().filter(|located| located.form == form);
        chosen.map(|located| (located.name.clone(), located.file.clone())).collect::<Vec<(String, String)>>()
    };
    let loads = [("LoadCredential", of(Form::Plain)), ("LoadCredentialEncrypted", of(Form::Sealed))];
    // Omit an empty list of credentials. systemd keeps plain and encrypted credentials in one list, and an empty array
    // for either kind would clear both.
    let loads = loads.into_iter().filter(|(_, files)| !files.is_empty());
    let loads = loads.map(|(name, files)| -> Setting { (name, files.into()) });
    let mount = (format!("{STORE}/{unit}"), CREDENTIALS_DIR.to_owned(), false, MS_REC);
    loads.chain([("BindReadOnlyPaths", vec![mount].into())]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systemd::settings::tests::text;

    fn credential(dir: &std::path::Path) -> Credential {
        Credential { name: "key".to_owned(), file: dir.join("web/key").display().to_string() }
    }

    async fn error_text(credential: &Credential) -> String {
        find(std::slice::from_ref(credential)).await.unwrap_err().to_string()
    }

    #[tokio::test]
    async fn credential_errors_name_file_and_fix() {
        let dir = tempfile::tempdir().unwrap();
        let (key, at) = (credential(dir.path()), dir.path().display().to_string());
        let absent = error_text(&key).await;
        std::fs::create_dir_all(dir.path().join("web/key")).unwrap();
        let directory = error_text(&key).await;
        std::fs::remove_dir(dir.path().join("web/key")).unwrap();
        std::fs::File::create(&key.file).unwrap().set_len(SIZE_MAX + 1).unwrap();
        let messages = [absent, directory, error_text(&key).await].join("\n").replace(&at, "DIR");
        insta::assert_snapshot!(messages, @"
        credential key is missing on this host: write it to DIR/web/key, or encrypt it to DIR/web/key.cred with `systemd-creds encrypt --name=key`
        cannot load credential key: DIR/web/key is not a regular file
        cannot load credential key: DIR/web/key is larger than systemd's limit of 1 MiB
        ");
    }

    #[tokio::test]
    async fn size_limit_applies_to_all_credentials_together() {
        let dir = tempfile::tempdir().unwrap();
        let sized = |name: &str, size| {
            let file = dir.path().join(name);
            std::fs::File::create(&file).unwrap().set_len(size).unwrap();
            Credential { name: name.to_owned(), file: file.display().to_string() }
        };
        find(&[sized("a", SIZE_MAX - 1), sized("b", 1)]).await.unwrap();
        let error = find(&[sized("a", SIZE_MAX - 1), sized("b", 2)]).await.unwrap_err().to_string();
        assert!(error.contains("/b brings the VM's credentials to 1048577 bytes"), "{error}");
    }

    #[tokio::test]
    async fn encrypted_credential_takes_precedence() {
        let dir = tempfile::tempdir().unwrap();
        let key = credential(dir.path());
        std::fs::create_dir_all(dir.path().join("web")).unwrap();
        std::fs::write(&key.file, "plain").unwrap();
        let render = |found: &[Found]| {
            text(&settings("blixard-vm-a-web-run.service", found))
                .replace(&dir.path().display().to_string(), "DIR")
        };
        let plain = render(&find(std::slice::from_ref(&key)).await.unwrap());
        std::fs::write(format!("{}.cred", key.file), "sealed").unwrap();
        let sealed = render(&find(std::slice::from_ref(&key)).await.unwrap());
        insta::assert_snapshot!([plain, sealed, render(&[])].join("\n\n"), @r#"
        LoadCredential = [("key", "DIR/web/key")]
        BindReadOnlyPaths = [("/run/credentials/blixard-vm-a-web-run.service", "/run/blixard-credentials", false, uint64 16384)]

        LoadCredentialEncrypted = [("key", "DIR/web/key.cred")]
        BindReadOnlyPaths = [("/run/credentials/blixard-vm-a-web-run.service", "/run/blixard-credentials", false, uint64 16384)]
        "#);
    }
}
