//! The commands for certificates. They need state machine version 10.

use blixard_model::{Domain, Sha256Hash};
use serde::{Deserialize, Serialize};

use super::state::{Issued, OrderFailure};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum IngressCommand {
    /// The leader is about to obtain a certificate. `attempt` is one more than the last one for this name.
    Begin { name: Domain, attempt: u64, thumbprint: Option<Sha256Hash> },
    /// The order that `Begin` announced has a result.
    End { name: Domain, attempt: u64, result: Result<Issued, OrderFailure> },
    /// A user wants a new certificate for a domain now.
    Renew { domain: Domain },
}
