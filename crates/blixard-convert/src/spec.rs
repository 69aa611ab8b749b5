//! Encodes and decodes a spec in log entries and grants. Each has one field for either form, and the other is empty.

use blixard_model::{Definition, Feature, StartOrders, StateMachineVersion, StoredDefinition, legacy};

use super::ConvertError;
use super::data::{decode_json, encode_json};

/// The form of a spec that its readers know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpecForm {
    /// That of state machine versions up to 12.
    Legacy,
    /// A [`StoredDefinition`].
    Definition,
}

impl SpecForm {
    /// The form for a cluster or a host of this version.
    #[must_use]
    pub fn of(version: StateMachineVersion) -> Self {
        if version.has(Feature::TypedSpecs) { Self::Definition } else { Self::Legacy }
    }
}

#[derive(Default, PartialEq)]
pub(crate) struct EncodedSpec {
    pub(crate) legacy: String,
    pub(crate) definition: String,
}

impl EncodedSpec {
    pub(crate) fn new(spec: &Definition, form: SpecForm) -> Result<Self, ConvertError> {
        Ok(match form {
            SpecForm::Legacy => Self { legacy: spec.to_legacy().to_json(), ..Self::default() },
            SpecForm::Definition => Self {
                definition: encode_json("definition", &StoredDefinition::from(spec))?,
                ..Self::default()
            },
        })
    }

    /// A host's copy, and the JSON of the orders unless it contains them.
    pub(crate) fn with_orders(
        spec: &Definition,
        orders: &StartOrders,
        form: SpecForm,
    ) -> Result<(Self, String), ConvertError> {
        if form == SpecForm::Legacy {
            let legacy = legacy::Spec::with_orders(spec, orders).to_json();
            return Ok((Self { legacy, ..Self::default() }, String::new()));
        }
        Ok((Self::new(spec, form)?, encode_json("orders", orders)?))
    }

    pub(crate) fn decode(&self) -> Result<Definition, ConvertError> {
        if self.definition.is_empty() {
            return legacy::read(&decode_json("spec", &self.legacy)?)
                .map_err(|error| ConvertError::of("spec", &error));
        }
        let mut spec = Definition::from(decode_json::<StoredDefinition>("definition", &self.definition)?);
        spec.resolve_on_partition();
        spec.validate().map_err(|error| ConvertError::of("definition", &error))?;
        Ok(spec)
    }

    pub(crate) fn decode_with_orders(&self, orders: &str) -> Result<(Definition, StartOrders), ConvertError> {
        let mut spec = self.decode()?;
        let orders = if self.definition.is_empty() {
            legacy::labels::take_orders(&mut spec.labels)
        } else {
            decode_json("orders", orders)?
        };
        Ok((spec, orders))
    }
}
