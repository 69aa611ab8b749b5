//! The keys of a definition that the cluster applies itself, in the form in which the state has them in force.

mod data;
mod http;
mod join;
mod protection;
mod rollout;
mod routing;
mod split;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Sha256Hash;
use crate::definition::{CheckOptions, PathPrefix};
pub use data::DataSettings;
pub(crate) use http::check_http_routes;
pub use http::{Auth, HttpRoute, HttpRoutes, Speaks};
pub(crate) use protection::nightly;
pub use protection::{Backup, Keep, Protection};
pub use rollout::{OnFailure, Promote, REPLICAS_MAX, Rollout, UpdateStrategy};
pub use routing::{DOMAINS_MAX, Route, Routes, SUBNETS_MAX};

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
}
