//! The backup repositories that the policy declares.
//!
//! A tenant sets the values of its secrets, so those are only ever a password or a key. Everything that could make
//! restic run a program or reach another place comes from the policy.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use blixard_model::definition::{Schedule, is_plain_directory};
use blixard_model::settings::Keep;
use blixard_model::{RepositoryName, SecretId, TenantName};
use serde::{Deserialize, Serialize};

/// The tenant that has the secrets of the cluster's own repository. While it is not declared, only admins can use it.
pub const CLUSTER_TENANT: &str = "cluster";

const TEXT_MAX: usize = 1024;

pub type Repositories = BTreeMap<TenantName, BTreeMap<RepositoryName, Repository>>;

/// The part of the policy that concerns backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct BackupPolicy {
    pub repositories: Repositories,
    pub cluster: Option<ClusterBackup>,
}

/// A restic repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an attribute set")]
pub struct Repository {
    /// An absolute directory, or restic's location of an SFTP or S3 repository.
    pub url: String,
    /// The secret with the repository's password.
    pub secret: String,
    /// The secret with the private SSH key, or with `ACCESS_KEY_ID:SECRET_ACCESS_KEY`.
    #[serde(default)]
    pub login_secret: Option<String>,
    /// The public key of the SFTP server.
    #[serde(default)]
    pub host_key: Option<String>,
    /// The region of the S3 bucket.
    #[serde(default)]
    pub region: Option<String>,
    /// This and the next are set only from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload_kib_per_second: Option<NonZeroU32>,
    #[serde(default, skip_serializing_if = "RepositoryCheck::is_default")]
    pub check: RepositoryCheck,
}

/// The scheduled `restic check`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "an attribute set")]
pub struct RepositoryCheck {
    pub schedule: Option<Schedule>,
    /// Each check reads one of this many parts of the data.
    pub parts: u32,
}

impl Default for RepositoryCheck {
    fn default() -> Self {
        Self { schedule: Some(Schedule { cron: "0 12 * * 0".to_owned(), ..Schedule::nightly() }), parts: 12 }
    }
}

impl RepositoryCheck {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The scheduled backup of the cluster's state and keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an attribute set")]
pub struct ClusterBackup {
    pub repository: Repository,
    #[serde(default = "Schedule::nightly")]
    pub schedule: Schedule,
    #[serde(default)]
    pub keep: Keep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    Directory,
    Sftp,
    S3,
}

impl BackupPolicy {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn repository(&self, tenant: &TenantName, name: &RepositoryName) -> Option<&Repository> {
        self.repositories.get(tenant)?.get(name)
    }

    /// The cluster's own repository, and the tenant of its secrets.
    pub fn cluster_repository(&self) -> Option<(TenantName, &Repository)> {
        Some((CLUSTER_TENANT.parse().ok()?, &self.cluster.as_ref()?.repository))
    }

    /// Every repository, with its key in the policy and the tenant of its secrets.
    pub fn all(&self) -> impl Iterator<Item = (String, TenantName, &Repository)> {
        let of_tenants = self.repositories.iter().flat_map(|(tenant, repositories)| {
            repositories.iter().map(move |(name, repository)| {
                (format!("backupRepositories.{tenant}.{name}"), tenant.clone(), repository)
            })
        });
        let cluster = self.cluster_repository();
        of_tenants
            .chain(cluster.map(|(tenant, repository)| ("backup.repository".to_owned(), tenant, repository)))
    }

    /// Whether the secret opens the cluster's own repository.
    pub fn is_own_secret(&self, id: &SecretId) -> bool {
        self.cluster_repository()
            .is_some_and(|(tenant, repository)| repository.secrets(&tenant).any(|secret| secret == *id))
    }

    /// Returns the key and the text of the first problem.
    pub(crate) fn validate(&self) -> Result<(), (String, String)> {
        let mut places: BTreeMap<String, (String, TenantName)> = BTreeMap::new();
        for (key, tenant, repository) in self.all() {
            repository.validate(&tenant).map_err(|(name, problem)| (format!("{key}.{name}"), problem))?;
            let place = format!("{}/", repository.url.trim_end_matches('/'));
            if let Some((other, _)) =
                places.insert(place, (key.clone(), tenant.clone())).filter(|(_, owner)| *owner != tenant)
            {
                return Err((format!("{key}.url"), format!("{other} has the same location; choose another")));
            }
        }
        // In sorted order, a location is followed by those inside it.
        for ((outer, (other, _)), (inner, (key, _))) in places.iter().zip(places.iter().skip(1)) {
            if inner.starts_with(outer) {
                return Err((format!("{key}.url"), format!("it is inside {other}; choose another location")));
            }
        }
        let Some(backup) = &self.cluster else { return Ok(()) };
        backup.schedule.check("backup.schedule").map_err(|error| (error.key, error.problem.to_string()))
    }
}

impl Repository {
    /// The keys that hosts need.
    #[must_use]
    pub fn location(&self) -> Self {
        Self { upload_kib_per_second: None, check: RepositoryCheck::default(), ..self.clone() }
    }

    pub fn backend(&self) -> Backend {
        match self.url.split_once(':') {
            Some(("sftp", _)) => Backend::Sftp,
            Some(("s3", _)) => Backend::S3,
            _ => Backend::Directory,
        }
    }

    /// The secret with the password, and then the one for the login.
    pub fn secrets(&self, tenant: &TenantName) -> impl Iterator<Item = SecretId> {
        let names = std::iter::once(&self.secret).chain(&self.login_secret);
        names.filter_map(|name| SecretId::new(tenant.clone(), name).ok())
    }

    fn validate(&self, tenant: &TenantName) -> Result<(), (&'static str, String)> {
        let invalid = |key, problem: &str| Err((key, problem.to_owned()));
        if !(1..=256).contains(&self.check.parts) {
            return invalid("check.parts", "expected a number from 1 to 256");
        }
        if let Some(Err(error)) = self.check.schedule.as_ref().map(|schedule| schedule.check("")) {
            return Err(("check.schedule", error.problem.to_string()));
        }
        let backend = self.backend();
        let location = self.url.split_once(':').map_or("", |(_, rest)| rest.trim_start_matches('/'));
        let begins_well =
            |text: &str| text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[');
        let is_valid = match backend {
            Backend::Directory => {
                is_plain_directory(self.url.trim_suffix('/')) && is_text(&self.url, "._+=@-/")
            }
            Backend::Sftp => {
                let login = location.split_once('@');
                login
                    .is_some_and(|(user, host)| begins_well(user) && !user.contains(':') && begins_well(host))
                    && is_text(location, "._+=@-/:[]")
            }
            Backend::S3 => begins_well(location) && is_text(location, "._+=-/:[]"),
        };
        if !is_valid {
            let forms = "expected an absolute directory, `sftp:USER@HOST:/PATH` or `s3:https://HOST/BUCKET`, \
                         without a password or spaces";
            return invalid("url", forms);
        }
        for (key, name) in [("secret", Some(&self.secret)), ("loginSecret", self.login_secret.as_ref())] {
            if name.is_some_and(|name| SecretId::new(tenant.clone(), name).is_err()) {
                let problem = format!("expected the name of a secret of tenant {tenant}, without the tenant");
                return Err((key, problem));
            }
        }
        match (backend, &self.login_secret) {
            (Backend::Directory, Some(_)) => return invalid("loginSecret", "a directory needs no login"),
            (Backend::Sftp, None) => {
                return invalid("loginSecret", "name the secret with the private SSH key");
            }
            (Backend::S3, None) => {
                return invalid("loginSecret", "name the secret with `ACCESS_KEY_ID:SECRET_ACCESS_KEY`");
            }
            _ => {}
        }
        let is_key = |key: &String| key.contains(' ') && is_text(key, " +/=@.-_");
        let is_bad_region = |region: &String| backend != Backend::S3 || !is_text(region, "-_");
        match (backend, &self.host_key) {
            (Backend::Sftp, key) if !key.as_ref().is_some_and(is_key) => {
                invalid("hostKey", "expected the server's public key, such as `ssh-ed25519 AAAA…`")
            }
            (Backend::Directory | Backend::S3, Some(_)) => invalid("hostKey", "only SFTP has a host key"),
            _ if self.region.as_ref().is_some_and(is_bad_region) => {
                invalid("region", "only S3 has a region, such as `eu-central-1`")
            }
            _ => Ok(()),
        }
    }
}

/// Whether the text has only letters, digits and the given punctuation.
fn is_text(text: &str, punctuation: &str) -> bool {
    (1..=TEXT_MAX).contains(&text.len())
        && text.chars().all(|char| char.is_ascii_alphanumeric() || punctuation.contains(char))
}
