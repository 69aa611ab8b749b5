//! The cluster key, and the keys derived from it. The derivations are a stored contract, which the tests pin.
//!
//! ```text
//! cluster key ─ HKDF-SHA256 ─┬─ "fingerprint"              names the key in the cluster state
//!                            ├─ "secret/TENANT/NAME"       ChaCha20-Poly1305 key of one secret
//!                            ├─ "secret-nonce/TENANT/NAME" HMAC key that derives the nonce from the value
//!                            ├─ "ssh-host-key/TENANT/VM"   Ed25519 seed of one VM
//!                            └─ "api-tls"                  seed of the API listener's keys
//! ```
//!
//! After a rotation, the cluster uses different keys of this type for secrets, host keys and the API.

use std::fmt;

use blixard_model::{SecretId, Sha256Hash, VmId};
use data_encoding::{BASE64, HEXLOWER};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

const SALT: &[u8] = b"blixard cluster key 1";
const SSH_KEY_TYPE: &str = "ssh-ed25519";

/// The random key that only servers hold. Its `Debug` output does not show it.
#[derive(Clone)]
pub struct ClusterKey([u8; 32]);

/// Why an operation with the cluster key failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClusterKeyError {
    #[error("the kernel returned no random bytes for the cluster key")]
    Random,
    #[error("the cluster key is damaged")]
    Damaged,
    #[error("cannot use a key derived from the cluster key")]
    Derived,
    #[error("the secret is damaged, or was encrypted with another cluster key")]
    Decrypt,
}

/// A VM's SSH host key, in the formats of OpenSSH.
pub struct SshHostKey {
    /// `ssh-ed25519 BASE64`.
    pub public: String,
    /// The content of a private key file.
    pub private: String,
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ClusterKey({})", self.fingerprint())
    }
}

impl ClusterKey {
    /// Creates a random key.
    pub fn generate() -> Result<Self, ClusterKeyError> {
        let mut key = [0; 32];
        SystemRandom::new().fill(&mut key).map_err(|_| ClusterKeyError::Random)?;
        Ok(Self(key))
    }

    /// Parses the output of [`Self::to_hex`].
    pub fn from_hex(text: &str) -> Result<Self, ClusterKeyError> {
        let bytes = HEXLOWER.decode(text.trim().as_bytes()).map_err(|_| ClusterKeyError::Damaged)?;
        bytes.try_into().map(Self).map_err(|_| ClusterKeyError::Damaged)
    }

    /// The key itself, for its file, a backup or another server.
    pub fn to_hex(&self) -> String {
        HEXLOWER.encode(&self.0)
    }

    /// Identifies the key without revealing it.
    pub fn fingerprint(&self) -> Sha256Hash {
        Sha256Hash(self.derive("fingerprint"))
    }

    /// Derives an independent key for `purpose`: the first block of HKDF-SHA256 (RFC 5869), which cannot fail.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        mac(&mac(SALT, &self.0), &[purpose.as_bytes(), &[1]].concat())
    }

    /// Encrypts a secret's value, and returns the nonce, the ciphertext and the tag in base64.
    ///
    /// The nonce is a keyed hash of the value, so the state machine recognises an unchanged value without the key.
    pub fn encrypt(&self, id: &SecretId, value: &[u8]) -> Result<String, ClusterKeyError> {
        let hash = mac(&self.derive(&format!("secret-nonce/{id}")), value);
        let nonce = *hash.first_chunk::<NONCE_LEN>().ok_or(ClusterKeyError::Derived)?;
        let mut data = value.to_vec();
        self.cipher(id)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut data)
            .map_err(|_| ClusterKeyError::Derived)?;
        Ok(BASE64.encode(&[nonce.as_slice(), data.as_slice()].concat()))
    }

    /// Decrypts the output of [`Self::encrypt`] for the same secret.
    pub fn decrypt(&self, id: &SecretId, ciphertext: &str) -> Result<Vec<u8>, ClusterKeyError> {
        let mut bytes = BASE64.decode(ciphertext.as_bytes()).map_err(|_| ClusterKeyError::Decrypt)?;
        let (nonce, data) = bytes.split_first_chunk_mut::<NONCE_LEN>().ok_or(ClusterKeyError::Decrypt)?;
        let value = self.cipher(id)?.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), data);
        value.map(|value| value.to_vec()).map_err(|_| ClusterKeyError::Decrypt)
    }

    fn cipher(&self, id: &SecretId) -> Result<LessSafeKey, ClusterKeyError> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.derive(&format!("secret/{id}")));
        key.map(LessSafeKey::new).map_err(|_| ClusterKeyError::Derived)
    }

    /// The SSH host key of a VM. It depends only on the cluster key and on the VM's tenant and name.
    pub fn host_key(&self, vm: &VmId) -> Result<SshHostKey, ClusterKeyError> {
        let seed = self.derive(&format!("ssh-host-key/{vm}"));
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| ClusterKeyError::Derived)?;
        let point = pair.public_key().as_ref();
        let public = ssh_strings(&[SSH_KEY_TYPE.as_bytes(), point]);
        // The layout is that of PROTOCOL.key in OpenSSH: two equal check numbers, the key, a comment, and padding.
        let mut private = vec![0; 8];
        private.extend(&public);
        private.extend(ssh_strings(&[&[seed.as_slice(), point].concat(), b""]));
        let padding = private.len().next_multiple_of(8) - private.len();
        private.extend((1..8_u8).take(padding));
        let mut file = b"openssh-key-v1\0".to_vec();
        file.extend(ssh_strings(&[b"none", b"none", b""]));
        file.extend(1_u32.to_be_bytes());
        file.extend(ssh_strings(&[&public, &private]));
        Ok(SshHostKey {
            public: format!("{SSH_KEY_TYPE} {}", BASE64.encode(&public)),
            private: crate::files::pem("OPENSSH PRIVATE KEY", &file),
        })
    }
}

pub(crate) fn mac(key: &[u8], data: &[u8]) -> [u8; 32] {
    let mut tag = [0; 32];
    tag.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data).as_ref());
    tag
}

/// Encodes strings of the SSH wire format (RFC 4251), each preceded by its length.
fn ssh_strings(strings: &[&[u8]]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for string in strings {
        encoded.extend(u32::try_from(string.len()).unwrap_or(u32::MAX).to_be_bytes());
        encoded.extend_from_slice(string);
    }
    encoded
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use ring::hkdf;

    use super::*;
    use crate::KeyFiles;

    const KEY: ClusterKey = ClusterKey([7; 32]);

    fn id(text: &str) -> SecretId {
        text.parse().unwrap()
    }

    #[test]
    fn derivation_is_hkdf_sha256() {
        let mut expected = [0; 32];
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, SALT).extract(&KEY.0);
        extracted.expand(&[b"purpose".as_slice()], hkdf::HKDF_SHA256).unwrap().fill(&mut expected).unwrap();
        assert_eq!(KEY.derive("purpose"), expected);
    }

    #[test]
    fn stored_derivations_never_change() {
        assert_eq!(KEY.fingerprint().to_string(), "sha256-rukjV2wZB52/lfKRvWzHMTxpzFIrJSTgMfqqPaEtfxA=");
        assert_eq!(
            KEY.encrypt(&id("shop/key"), b"value").unwrap(),
            "e7T6A5rl7yti52kJmT3H4jd/Dlu0pP3XAPLcXGmCi7qr"
        );
        let host_key = KEY.host_key(&"shop/db".parse().unwrap()).unwrap();
        assert_eq!(
            host_key.public,
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBfbxh5tejW/9sdp+k7HTVHkG2RTSGUHAP6QhzakZb77"
        );
    }

    #[test]
    fn ciphertext_is_bound_to_key_tenant_and_name() {
        let ciphertext = KEY.encrypt(&id("shop/key"), b"\0value\n").unwrap();
        assert_eq!(KEY.decrypt(&id("shop/key"), &ciphertext).unwrap(), b"\0value\n");
        for (key, id) in
            [(KEY, id("blog/key")), (KEY, id("shop/other")), (ClusterKey([8; 32]), id("shop/key"))]
        {
            assert_eq!(key.decrypt(&id, &ciphertext), Err(ClusterKeyError::Decrypt));
        }
        assert_eq!(KEY.decrypt(&id("shop/key"), "AAAA"), Err(ClusterKeyError::Decrypt));
    }

    #[test]
    fn key_file_is_private_and_verified() {
        let dir = tempfile::tempdir().unwrap();
        let files = KeyFiles::below(dir.path());
        assert!(files.cluster_key(KEY.fingerprint()).unwrap().is_none());
        files.save_cluster_key(&KEY).unwrap();
        assert_eq!(files.cluster_key(KEY.fingerprint()).unwrap().unwrap().to_hex(), KEY.to_hex());
        let file = std::fs::read_dir(files.dir()).unwrap().next().unwrap().unwrap().path();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::write(file, ClusterKey([8; 32]).to_hex()).unwrap();
        assert!(files.cluster_key(KEY.fingerprint()).is_err());
    }
}
