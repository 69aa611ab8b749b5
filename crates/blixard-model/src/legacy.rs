//! The form in which state machine versions up to 12 store and send a [spec](Definition::spec). It must never change.
//!
//! It is the JSON of a definition, with some typed fields replaced by [labels] and by volumes whose path ends with a slash.
//! Decoding reads it exactly as those releases do, because `apply` depends on it, and encoding the result gives the
//! same bytes. Newer keys pass through unchanged.

pub(crate) mod failure;
pub mod labels;
mod shares;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::definition::{Egress, SpecError};
use crate::{Definition, Sha256Hash, StartOrders};

#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Spec(Definition);

impl From<&Definition> for Spec {
    fn from(definition: &Definition) -> Self {
        let mut spec = definition.clone();
        labels::encode(&mut spec);
        shares::encode(&mut spec);
        if let Some(network) = &mut spec.network {
            network.egress.take_if(|egress| egress.is_all());
        }
        Self(spec)
    }
}

impl From<Spec> for Definition {
    fn from(Spec(mut spec): Spec) -> Self {
        labels::decode(&mut spec);
        shares::decode(&mut spec);
        spec.stop_timeout_ms = Some(spec.stop_timeout());
        if let Some(network) = &mut spec.network {
            network.egress.get_or_insert(Egress::All);
        }
        spec
    }
}

impl Spec {
    /// A host's copy of a spec.
    pub fn with_orders(definition: &Definition, orders: &StartOrders) -> Self {
        let mut spec = Self::from(definition);
        labels::add_orders(&mut spec.0.labels, orders);
        spec
    }

    /// The canonical JSON. It has every key of the first release, and later keys only if they are set.
    pub fn to_json(&self) -> String {
        // It cannot fail, because every key of a map is a string.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The hash of the canonical JSON.
    pub fn digest(&self) -> Sha256Hash {
        Sha256Hash::of(self.to_json().as_bytes())
    }
}

impl Definition {
    /// Also the form in which the API shows a spec, and from which digests that outlive an upgrade are computed.
    pub fn to_legacy(&self) -> Spec {
        self.into()
    }
}

/// Decodes and validates a spec from the log or from another node.
pub fn read(json: &Value) -> Result<Definition, SpecError> {
    let mut spec = Definition::from(Spec(Definition::read(json)?));
    spec.resolve_on_partition();
    spec.validate()?;
    Ok(spec)
}
