//! How the state, the log and grants store a [spec](Definition::spec) from state machine version 13.

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::definition::{RunnerFacts, is_default};
use crate::{Definition, Sha256Hash, SpecError, legacy};

/// The keys of a definition, and the fields that no flake can write.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct StoredDefinition {
    keys: Definition,
    #[serde(default, skip_serializing_if = "is_default")]
    runner: RunnerFacts,
    #[serde(default, skip_serializing_if = "is_default")]
    forced_restarts: u64,
}

impl StoredDefinition {
    /// Decodes a spec from the log or from another node.
    pub fn validated(self) -> Result<Definition, SpecError> {
        let mut spec = Definition::from(self);
        spec.resolve_on_partition();
        spec.validate().map(|()| spec)
    }
}

impl From<&Definition> for StoredDefinition {
    fn from(definition: &Definition) -> Self {
        Self {
            keys: definition.clone(),
            runner: definition.runner.clone(),
            forced_restarts: definition.forced_restarts,
        }
    }
}

impl From<StoredDefinition> for Definition {
    fn from(StoredDefinition { keys, runner, forced_restarts }: StoredDefinition) -> Self {
        Self { runner, forced_restarts, ..keys }
    }
}

/// For `#[serde(with = "…")]` on a spec in a command.
pub fn serialize<S: Serializer>(spec: &Definition, out: S) -> Result<S::Ok, S::Error> {
    StoredDefinition::from(spec).serialize(out)
}

/// The reverse of [`serialize`]. It validates the spec.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Definition, D::Error> {
    StoredDefinition::deserialize(from)?.validated().map_err(D::Error::custom)
}

/// The specs that the state's generations refer to, by their digest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "StoredSpecs")]
pub struct Specs {
    by_digest: BTreeMap<Sha256Hash, Definition>,
    /// Until [`Self::convert`], the digests and the JSON are those of the last release.
    is_converted: bool,
}

impl Specs {
    /// The key that a spec has, or would have, in this table.
    pub fn digest_of(&self, spec: &Definition) -> Sha256Hash {
        if !self.is_converted {
            return spec.to_legacy().digest();
        }
        // It cannot fail, because every key of a map is a string.
        Sha256Hash::of(&serde_json::to_vec(&StoredDefinition::from(spec)).unwrap_or_default())
    }

    /// `digest` must come from [`Self::digest_of`].
    pub fn insert(&mut self, digest: Sha256Hash, spec: &Definition) {
        self.by_digest.insert(digest, spec.clone());
    }

    pub fn retain(&mut self, is_used: impl Fn(&Sha256Hash) -> bool) {
        self.by_digest.retain(|digest, _| is_used(digest));
    }

    /// Changes to the form of version 13. Returns the new digest of each spec, by its former one.
    pub fn convert(&mut self) -> BTreeMap<Sha256Hash, Sha256Hash> {
        self.is_converted = true;
        let mut digests = BTreeMap::new();
        for (former, spec) in std::mem::take(&mut self.by_digest) {
            let digest = self.digest_of(&spec);
            self.by_digest.insert(digest, spec);
            digests.insert(former, digest);
        }
        digests
    }

    fn stored<T: for<'a> From<&'a Definition>>(&self) -> BTreeMap<Sha256Hash, T> {
        self.iter().map(|(digest, spec)| (*digest, spec.into())).collect()
    }
}

impl Deref for Specs {
    type Target = BTreeMap<Sha256Hash, Definition>;

    fn deref(&self) -> &Self::Target {
        &self.by_digest
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredSpecs {
    Converted { definitions: BTreeMap<Sha256Hash, StoredDefinition> },
    Legacy(BTreeMap<Sha256Hash, legacy::Spec>),
}

impl Serialize for Specs {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if self.is_converted {
            StoredSpecs::Converted { definitions: self.stored() }.serialize(out)
        } else {
            StoredSpecs::Legacy(self.stored()).serialize(out)
        }
    }
}

impl From<StoredSpecs> for Specs {
    fn from(stored: StoredSpecs) -> Self {
        match stored {
            StoredSpecs::Converted { definitions } => {
                Self { by_digest: decoded(definitions), is_converted: true }
            }
            StoredSpecs::Legacy(specs) => Self { by_digest: decoded(specs), is_converted: false },
        }
    }
}

fn decoded(stored: BTreeMap<Sha256Hash, impl Into<Definition>>) -> BTreeMap<Sha256Hash, Definition> {
    stored.into_iter().map(|(digest, spec)| (digest, spec.into())).collect()
}
