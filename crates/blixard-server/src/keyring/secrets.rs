//! Decrypts the secrets that the policy names.

use std::collections::BTreeMap;

use blixard_api::hint::with_hint;
use blixard_core::data::state::Repository;
use blixard_core::model::rejection::DataRejection;
use blixard_core::model::{Secret, Secrets};
use blixard_core::ports::copies::RepositoryAccess;
use blixard_core::secret::formats::Format;
use blixard_model::{Domain, SecretId, TenantName};
use blixard_pki::{WebCertificate, WebCertificateError};
use tonic::Status;

use super::Encrypted;
use crate::{Server, status};

impl Server {
    /// Reads a supplied certificate, and returns it with the version of its secret.
    pub(crate) async fn supplied_certificate(
        &self,
        name: &Domain,
        id: &SecretId,
    ) -> Result<(WebCertificate, u64), String> {
        let (value, version) = self.secret_value(id).await?;
        let parsed = WebCertificate::parse(name, &value);
        Ok((parsed.map_err(|error| format!("cannot use the secret {id}: {error}"))?, version))
    }

    /// The value and the version of a secret that the policy names.
    pub(crate) async fn secret_value(&self, id: &SecretId) -> Result<(Vec<u8>, u64), String> {
        let found = self
            .state
            .read(|state| Encrypted::of(&state.secrets, id).zip(Some(state.secrets.values.get(id)?.version)));
        let (secret, version) =
            found.ok_or_else(|| format!("the secret {id} is not set: run `blixard secret set {id}`"))?;
        Ok((self.decrypt(&secret).await.map_err(|status| status.message().to_owned())?, version))
    }

    /// Refuses a value that is of no use where the policy names the secret.
    pub(crate) async fn check_value(&self, id: &SecretId, value: &[u8]) -> Result<(), Status> {
        for format in self.state.read(|state| Format::of(state, id)) {
            if let Err(error) = format.check(value) {
                let refused =
                    Status::invalid_argument(format!("secret {id} is {}, but {error}", format.label()));
                return Err(with_hint(refused, "nothing was changed; correct the value, and set it again"));
            }
        }
        self.check_certificate_secret(id, value).await
    }

    async fn check_certificate_secret(&self, id: &SecretId, value: &[u8]) -> Result<(), Status> {
        let names: Vec<Domain> = self.state.read(|state| {
            let declared = state.ingress.policy.certificates.iter();
            let supplied = declared.filter(|(_, policy)| policy.secret.as_ref() == Some(id));
            supplied.map(|(name, _)| name.clone()).collect()
        });
        for name in names {
            let current = self.supplied_certificate(&name, id).await.ok();
            let current = current.as_ref().map(|(certificate, _)| certificate.chain());
            let checked =
                WebCertificate::parse(&name, value).and_then(|new| new.check(current, self.clock.wall()));
            let Err(error) = checked else { continue };
            let hint = if error == WebCertificateError::Untrusted {
                "pass the whole chain; to change to a private authority, name another secret in `ingress.certificates`"
            } else {
                "pass the current chain and its key, as in `cat fullchain.pem key.pem`"
            };
            let refused =
                Status::invalid_argument(format!("secret {id} is the certificate for {name}, but {error}"));
            return Err(with_hint(refused, hint));
        }
        Ok(())
    }

    /// The same check for a staged or previous value, which may have expired since it was set.
    pub(crate) async fn check_stored_value(
        &self,
        id: &SecretId,
        values: fn(&Secrets) -> &BTreeMap<SecretId, Secret>,
    ) -> Result<(), Status> {
        let stored = self.state.read(|state| {
            if !state.is_secret_of_policy(id) {
                return None;
            }
            Encrypted::of_value(&state.secrets, id, values(&state.secrets).get(id)?)
        });
        let Some(stored) = stored else { return Ok(()) };
        self.check_value(id, &self.decrypt(&stored).await?).await
    }

    /// Decrypts the secrets of a repository.
    pub async fn open_repository(
        &self,
        tenant: &TenantName,
        repository: Repository,
    ) -> Result<RepositoryAccess, Status> {
        let mut values = Vec::new();
        for secret in repository.secrets(tenant).collect::<Vec<_>>() {
            let stored = self.state.read(|state| Encrypted::of(&state.secrets, &secret));
            let stored = stored.ok_or_else(|| status::refused(DataRejection::NoSecret { secret }))?;
            values.push(self.decrypt(&stored).await?);
        }
        let mut values = values.into_iter();
        Ok(RepositoryAccess {
            repository,
            password: values.next().unwrap_or_default(),
            login: values.next().unwrap_or_default(),
            vm_secrets: Vec::new(),
        })
    }
}
