//! Encrypts and decrypts backups with [age](https://age-encryption.org/v1).
//!
//! The errors of the `age` crate are never displayed. Debug builds load their translations from the crate's source
//! directory, and panic on a machine that lacks it.

use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};

pub(super) const MAGIC: &[u8] = b"age-encryption.org/";

/// Why a backup cannot be encrypted. The messages never quote a key, because the caller may have passed a private one.
#[derive(Debug, thiserror::Error)]
pub(super) enum EncryptionError {
    #[error("recipient {0} is not an age public key")]
    Recipient(usize),
    #[error("post-quantum recipients (age1pq1...) cannot be combined with other recipients")]
    Mixed,
    #[error("cannot encrypt the backup")]
    Write(#[from] io::Error),
}

/// Why a backup cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecryptionError {
    #[error("the backup file is encrypted; pass its age private key with --identity FILE")]
    NoIdentity,
    #[error("cannot read an age private key from {}", .0.display())]
    Identity(PathBuf, #[source] io::Error),
    #[error("no key in {} decrypts the file; use the private key of one of its recipients", .0.display())]
    WrongKey(PathBuf),
    #[error("the encrypted backup file is truncated or damaged; use another copy of the backup")]
    Damaged,
}

/// Encrypts a backup file to the given age public keys. Without any keys, returns the file unchanged.
pub(super) fn encrypt(file: Vec<u8>, recipients: &[String]) -> Result<Vec<u8>, EncryptionError> {
    if recipients.is_empty() {
        return Ok(file);
    }
    let parse = |(number, text): (usize, &String)| recipient(text).ok_or(EncryptionError::Recipient(number));
    let recipients: Vec<_> = (1..).zip(recipients).map(parse).collect::<Result<_, _>>()?;
    let encryptor = Encryptor::with_recipients(recipients.iter().map(AsRef::as_ref));
    let mut writer = encryptor.map_err(|_| EncryptionError::Mixed)?.wrap_output(Vec::new())?;
    writer.write_all(&file)?;
    Ok(writer.finish()?)
}

#[expect(deprecated, reason = "most existing age keys are X25519 keys")]
fn recipient(text: &str) -> Option<Box<dyn Recipient>> {
    match text.parse::<x25519::Recipient>() {
        Ok(classic) => Some(Box::new(classic)),
        Err(_) => Some(Box::new(text.parse::<pq::Recipient>().ok()?)),
    }
}

/// Decrypts a backup file with the age private keys in the file `identity`. Returns a file that is not encrypted
/// unchanged.
pub(super) fn decrypt(file: Vec<u8>, identity: Option<&Path>) -> Result<Vec<u8>, DecryptionError> {
    if !file.starts_with(MAGIC) {
        return Ok(file);
    }
    let path = identity.ok_or(DecryptionError::NoIdentity)?;
    let keys = identities(path).map_err(|cause| DecryptionError::Identity(path.to_owned(), cause))?;
    let keys = keys.iter().map(|key| key.as_ref() as &dyn Identity);
    let mut reader = match Decryptor::new_buffered(file.as_slice()).and_then(|file| file.decrypt(keys)) {
        Ok(reader) => reader,
        Err(DecryptError::NoMatchingKeys) => return Err(DecryptionError::WrongKey(path.to_owned())),
        Err(_) => return Err(DecryptionError::Damaged),
    };
    let mut plain = Vec::new();
    reader.read_to_end(&mut plain).map_err(|_| DecryptionError::Damaged)?;
    Ok(plain)
}

fn identities(path: &Path) -> io::Result<Vec<Box<dyn Identity + Send + Sync>>> {
    let keys = IdentityFile::from_buffer(crate::file::read_text(path)?.as_bytes())?.into_identities();
    keys.map_err(|_| io::Error::other("the key type is not supported"))
}
