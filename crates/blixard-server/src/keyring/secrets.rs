//! Decrypts the secrets that the policy names.

use blixard_core::model::data::Repository;
use blixard_core::model::rejection::DataRejection;
use blixard_core::ports::copies::RepositoryAccess;
use blixard_pki::WebCertificate;
use blixard_types::{Domain, SecretId, TenantName};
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

    /// Refuses a value that the policy names as a certificate, and that is none.
    pub(crate) fn check_certificate_secret(&self, id: &SecretId, value: &[u8]) -> Result<(), Status> {
        let names: Vec<Domain> = self.state.read(|state| {
            let declared = state.ingress.policy.certificates.iter();
            declared
                .filter(|(_, own)| own.secret.as_ref() == Some(id))
                .map(|(name, _)| name.clone())
                .collect()
        });
        names.iter().try_for_each(|name| {
            WebCertificate::parse(name, value).map(drop).map_err(|error| {
                let refused = Status::invalid_argument(format!(
                    "secret {id} is the certificate for {name}, but {error}"
                ));
                blixard_proto::hint::with_hint(
                    refused,
                    "pass the chain and its key, as in `cat fullchain.pem key.pem`",
                )
            })
        })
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
            values.push(
                self.decrypt(
                    &stored.ok_or_else(|| status::rejection(&DataRejection::NoSecret { secret }.into()))?,
                )
                .await?,
            );
        }
        let mut values = values.into_iter();
        Ok(RepositoryAccess {
            repository,
            password: values.next().unwrap_or_default(),
            login: values.next().unwrap_or_default(),
        })
    }
}
