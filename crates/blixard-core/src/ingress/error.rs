//! Why a domain or a command for a certificate is rejected.

use blixard_model::settings::DOMAINS_MAX;
use blixard_model::{Domain, SecretId, VmId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "ingress")]
pub enum IngressRejection {
    #[error("domains and certificates need state machine version 10")]
    Unsupported,
    /// `owner` is `None` for a VM of another tenant.
    #[error(
        "VM {vm} cannot use the domain {domain}: it belongs to {}",
        .owner.as_ref().map_or_else(|| "another tenant".to_owned(), |owner| format!("VM {owner}"))
    )]
    Claimed { vm: VmId, domain: Domain, owner: Option<Box<VmId>> },
    #[error("VM {vm} cannot use {location}: it belongs to VM {owner}")]
    PathClaimed { vm: VmId, location: String, owner: Box<VmId> },
    #[error("VM {vm} cannot sign its users in through {sign_in}")]
    NoSignIn { vm: VmId, sign_in: String },
    #[error("the cluster would have {wanted} domains, and the limit is {DOMAINS_MAX}")]
    TooMany { wanted: usize },
    #[error("VM {vm} has a domain, but the cluster network is disabled")]
    NeedsNetwork { vm: VmId },
    #[error("VM {vm} cannot publish port {port}/tcp: the ingress uses it")]
    PortInUse { vm: VmId, port: u16 },
    #[error("no VM has the domain {domain}")]
    UnknownDomain { domain: Domain },
    #[error("the domain {domain} has no certificate from ACME")]
    NotOrdered { domain: Domain },
    #[error(
        "another order for {name} could exceed the certificate authority's limits; the next may begin in {minutes} min"
    )]
    RateLimited { name: Domain, minutes: u64 },
    #[error("the attempt to obtain the certificate for {name} is outdated")]
    Outdated { name: Domain },
    #[error("the certificate for {name} needs the secret {secret}")]
    SecretInUse { secret: SecretId, name: Domain },
}
