//! `blixard.cluster.ingress`: where certificates come from, and who is trusted.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::{DOMAINS_MAX, SUBNETS_MAX};
use blixard_model::{Domain, NodeName, SecretId, Subnet};
use serde::{Deserialize, Serialize};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const TEXT_MAX: usize = 254;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct IngressPolicy {
    pub acme: Option<Acme>,
    /// The certificates that do not come from an HTTP challenge.
    pub certificates: BTreeMap<Domain, CertificatePolicy>,
    /// The nodes that may have private keys. `None` stands for the servers.
    pub nodes: Option<BTreeSet<NodeName>>,
    /// The clients whose `X-Forwarded-For` and `X-Forwarded-Proto` count.
    pub trusted_proxies: BTreeSet<Subnet>,
    /// The domains that get no certificate. A wildcard stands for every name below it. Requires state machine version 13.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub plain_http: BTreeSet<Domain>,
}

/// The account with a certificate authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an attribute set")]
pub struct Acme {
    pub email: String,
    #[serde(default)]
    pub accept_terms: bool,
    /// The URL of the directory.
    #[serde(default = "lets_encrypt")]
    pub server: String,
    /// The PEM certificates with which the server is verified, in place of the system's.
    #[serde(default)]
    pub ca_certificate: Option<String>,
}

fn lets_encrypt() -> String {
    LETS_ENCRYPT.to_owned()
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct CertificatePolicy {
    /// The secret with a supplied certificate's chain and key.
    pub secret: Option<SecretId>,
    /// lego's name for the provider that answers a DNS challenge.
    pub dns_provider: Option<String>,
    /// The secret with the provider's variables.
    pub environment_secret: Option<SecretId>,
    /// The name server, as `HOST:PORT`, that lego asks in place of the system's.
    pub dns_resolver: Option<String>,
    /// Whether lego goes on without asking the zone's own name servers for the record.
    pub skip_propagation_check: bool,
}

/// Where a certificate comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateSupply<'a> {
    Http(&'a Acme),
    Dns(&'a Acme, &'a CertificatePolicy),
    Secret(&'a SecretId),
}

impl IngressPolicy {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn lists_as_plain(&self, domain: &Domain) -> bool {
        self.plain_http.iter().any(|listed| listed.contains(domain))
    }

    /// Whether the domain should have HTTPS, even if nothing can supply its certificate.
    pub fn wants_https(&self, domain: &Domain) -> bool {
        self.source_of(domain).is_some() || self.acme.is_some() && !self.lists_as_plain(domain)
    }

    /// The name and the source of a domain's certificate. `None` if the domain gets none.
    pub fn source_of<'a>(&'a self, domain: &'a Domain) -> Option<(&'a Domain, CertificateSupply<'a>)> {
        let declared = self.certificates.get_key_value(domain);
        if declared.is_none() && self.lists_as_plain(domain) {
            return None;
        }
        match declared.or_else(|| self.certificates.get_key_value(&domain.wildcard())) {
            Some((name, CertificatePolicy { secret: Some(secret), .. })) => {
                Some((name, CertificateSupply::Secret(secret)))
            }
            Some((name, declared)) => Some((name, CertificateSupply::Dns(self.acme.as_ref()?, declared))),
            None if domain.is_wildcard() => None,
            None => Some((domain, CertificateSupply::Http(self.acme.as_ref()?))),
        }
    }

    /// The ACME server from which a domain's certificate is ordered.
    pub(crate) fn authority_of<'a>(&'a self, domain: &'a Domain) -> Option<&'a str> {
        match self.source_of(domain)?.1 {
            CertificateSupply::Http(acme) | CertificateSupply::Dns(acme, _) => Some(&acme.server),
            CertificateSupply::Secret(_) => None,
        }
    }

    /// The secrets that the certificates need, each with the certificate's name.
    pub fn secrets(&self) -> impl Iterator<Item = (&Domain, &SecretId)> {
        self.certificates.iter().filter_map(|(name, policy)| {
            Some((name, policy.secret.as_ref().or(policy.environment_secret.as_ref())?))
        })
    }

    /// Returns the key and the text of the first problem.
    pub(crate) fn validate(&self) -> Result<(), (String, &'static str)> {
        if self.trusted_proxies.len() > SUBNETS_MAX {
            return Err(("trustedProxies".to_owned(), "the limit is 256 entries"));
        }
        if self.certificates.len() > DOMAINS_MAX {
            return Err(("certificates".to_owned(), "the limit is 1000 entries"));
        }
        if self.plain_http.len() > DOMAINS_MAX {
            return Err(("plainHttp".to_owned(), "the limit is 1000 entries"));
        }
        if let Some((key, problem)) = self.acme.as_ref().and_then(Acme::problem) {
            return Err((format!("acme.{key}"), problem));
        }
        let problem = |(name, policy): (&Domain, &CertificatePolicy)| {
            Some((format!("certificates.\"{name}\""), policy.problem(self.acme.is_some())?))
        };
        self.certificates.iter().find_map(problem).map_or(Ok(()), Err)
    }
}

/// Whether the text begins with a letter, a digit or `[`, and has only those and `symbols`.
fn is_plain(text: &str, symbols: &str) -> bool {
    text.len() <= TEXT_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && text.chars().all(|char| char.is_ascii_alphanumeric() || symbols.contains(char))
}

impl Acme {
    /// The server's host and port.
    pub fn authority(&self) -> &str {
        self.server.strip_prefix("https://").and_then(|rest| rest.split('/').next()).unwrap_or_default()
    }

    fn problem(&self) -> Option<(&'static str, &'static str)> {
        let is_email = |(user, domain): (&str, &str)| is_plain(user, "._+-=") && is_plain(domain, ".-");
        let problems = [
            (
                !self.email.split_once('@').is_some_and(is_email),
                "email",
                "expected an address such as ops@example.org",
            ),
            (
                !self.accept_terms,
                "acceptTerms",
                "read the certificate authority's terms of service, and set this to true",
            ),
            (
                !is_plain(self.authority(), ".-:[]") || !is_plain(&self.server, "./-_~:[]%"),
                "server",
                "expected the https URL of an ACME directory",
            ),
            (
                self.ca_certificate.as_ref().is_some_and(|pem| !pem.contains("-----BEGIN CERTIFICATE-----")),
                "caCertificate",
                "expected the text of a PEM file, as from `builtins.readFile ./ca.pem`",
            ),
        ];
        problems.into_iter().find(|(applies, ..)| *applies).map(|(_, key, problem)| (key, problem))
    }
}

impl CertificatePolicy {
    fn problem(&self, has_acme: bool) -> Option<&'static str> {
        let Some(provider) = &self.dns_provider else {
            let is_only_secret =
                self.secret.is_some() && *self == Self { secret: self.secret.clone(), ..Self::default() };
            return (!is_only_secret).then_some("set either `dnsProvider`, or only `secret`");
        };
        let problems = [
            (self.secret.is_some(), "set either `dnsProvider`, or only `secret`"),
            (!has_acme, "`dnsProvider` needs `blixard.cluster.ingress.acme`"),
            (
                !is_plain(provider, "-") || provider == "manual",
                "`dnsProvider` must be a code from `lego dnshelp`, other than manual",
            ),
            (
                self.dns_resolver.as_ref().is_some_and(|resolver| !is_plain(resolver, ".-:[]")),
                "`dnsResolver` must be a name server such as 9.9.9.9:53",
            ),
        ];
        problems.into_iter().find(|(applies, _)| *applies).map(|(_, problem)| problem)
    }
}
