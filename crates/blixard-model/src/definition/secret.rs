//! The secrets that a deployment creates. The cluster does not store these keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A secret that the first deployment creates, with 32 random hexadecimal digits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GeneratedSecret {
    /// Whether existing data works with a new value, as with a password that is set at every start. Otherwise the secret
    /// counts as an encryption key, and is not generated for data that is restored or was kept.
    #[serde(default)]
    pub replaceable: bool,
}
