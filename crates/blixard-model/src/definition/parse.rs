//! Parses and validates the `blixard` attribute of a runner.

use std::fmt;

use serde_json::Value;

use super::network::rules::{check_egress, check_guarded_paths, check_other_interfaces};
use super::{Definition, OnPartition, SpecError, input};
use crate::legacy;

/// A written key that has no effect. Refusing it would break a flake that an earlier release has deployed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IgnoredKey {
    pub key: String,
    pub remedy: &'static str,
}

impl fmt::Display for IgnoredKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "`{}` is ignored; {}", self.key, self.remedy)
    }
}

impl Definition {
    /// Fails with the first problem and its key. The schema version is checked first, so that a definition with a later
    /// schema is not reported as having unknown keys.
    pub fn parse(json: &Value) -> Result<Self, SpecError> {
        let mut definition = Self::read(json)?;
        legacy::labels::take_reserved(&mut definition);
        for (index, share) in definition.shares.iter().enumerate() {
            if share.renamed_from.is_some() && !share.holds_state() {
                let key = format!("shares[{index}].renamedFrom");
                definition
                    .ignored
                    .push(IgnoredKey { key, remedy: "set `state = true` on the share, or remove the key" });
            }
        }
        let is_received = |name: &String| definition.secrets.contains(name);
        for (name, _) in definition.generated_secrets.extract_if(.., |name, _| !is_received(name)) {
            let key = format!("generatedSecrets.{name}");
            definition.ignored.push(IgnoredKey { key, remedy: "add the name to `secrets`" });
        }
        super::rules::check(&definition)?;
        check_egress(&definition)?;
        check_other_interfaces(&mut definition)?;
        check_guarded_paths(&definition.ports)?;
        Ok(definition)
    }

    /// Reads the keys without checking their rules.
    pub(crate) fn read(json: &Value) -> Result<Self, SpecError> {
        input::check_schema(json)?;
        let mut definition: Self = input::read(json)?;
        // The default of `Placement` is that of the first release.
        if json.pointer("/placement/onPartition").is_none() {
            definition.placement.on_partition = OnPartition::Auto;
        }
        Ok(definition)
    }
}
