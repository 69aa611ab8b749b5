//! The part of a definition that its spec lacks.

use std::collections::{BTreeMap, BTreeSet};

use crate::Spec;
use crate::spec::{DataSettings, PathPrefix, Rollout};
use blixard_types::Sha256Hash;
use serde::{Deserialize, Serialize};

use crate::definition::{CheckOptions, Health};
use crate::{Definition, codec};

/// The ports whose guards cover only some requests, by name.
pub type GuardedPorts = BTreeMap<String, GuardedPaths>;

/// The paths to which each guard of a port applies. An empty set stands for all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GuardedPaths {
    pub clients: BTreeSet<PathPrefix>,
    pub auth: BTreeSet<PathPrefix>,
    /// Whether the sign-in leaves out the CORS preflights for its paths.
    #[serde(rename = "allowPreflight", skip_serializing_if = "std::ops::Not::not")]
    pub allow_preflight: bool,
}

/// The serde form is the stored one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Settings {
    /// With the routes and the backups. A generation's copy has no `replicas`, which a rollback leaves alone.
    pub rollout: Rollout,
    pub data: DataSettings,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub guarded_paths: GuardedPorts,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub check_options: CheckOptions,
}

impl Settings {
    /// The key under which the state stores the settings. The defaults are not stored.
    pub fn digest(&self) -> Option<Sha256Hash> {
        (*self != Self::default()).then(|| Sha256Hash::of(&serde_json::to_vec(self).unwrap_or_default()))
    }

    pub fn definition(&self, spec: &Spec) -> Definition {
        let mut definition = codec::decode(spec, &self.rollout, &self.data);
        definition.health = Health::new(&spec.health, &self.check_options);
        for (name, paths) in &self.guarded_paths {
            let Some(port) = definition.ports.get_mut(name) else { continue };
            port.allow_clients_on.clone_from(&paths.clients);
            if let Some(auth) = &mut port.auth {
                auth.only.clone_from(&paths.auth);
                auth.allow_preflight = paths.allow_preflight;
            }
        }
        definition
    }
}

impl Definition {
    pub fn guarded_paths(&self) -> GuardedPorts {
        let ports = self.ports.iter().map(|(name, port)| {
            let auth = port.auth.as_ref().map_or_default(|auth| auth.only.clone());
            let allow_preflight = port.auth.as_ref().is_some_and(|auth| auth.allow_preflight);
            (name.clone(), GuardedPaths { clients: port.allow_clients_on.clone(), auth, allow_preflight })
        });
        ports.filter(|(_, paths)| *paths != GuardedPaths::default()).collect()
    }
}
