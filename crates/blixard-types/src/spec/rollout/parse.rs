//! Reads the rollout settings from a spec's JSON as a flake writes it, and validates them.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::{Promote, Rollout, UpdateStrategy};
use crate::spec::parse::{check_schema, duplicate, range, rule_broken};
use crate::spec::{
    Backup, Claim, HttpRoute, Identity, Protection, Route, Routes, Spec, SpecError, SpecProblem, VmKind,
    VolumeKind, http, routing, units,
};
use crate::{Domain, NameError, Subnet, TenantName, VmId};

const REPLICAS_MAX: u64 = super::REPLICAS_MAX as u64;
const MIN_HEALTHY_MAX_MS: u64 = 86_400_000;

/// The rollout settings as they are written. The comments on the fields go into the JSON schema.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Written {
    /// Runs this many copies of the VM, named `NAME-0`, `NAME-1` and so on, behind one DNS name and the same published
    /// ports. Changing the number restarts nothing.
    #[schemars(range(min = 1, max = 1000))]
    replicas: Option<u32>,
    update: WrittenUpdate,
    /// Backs up the VM's local volumes with restic. Changing it restarts nothing.
    backup: Option<Backup>,
    #[schemars(with = "Routes")]
    ports: BTreeMap<String, WrittenPort>,
}

/// The ignored keys belong to other types. They are listed so that the error for an unknown key names every key.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "struct Port")]
struct WrittenPort {
    port: IgnoredAny,
    publish: IgnoredAny,
    protocol: IgnoredAny,
    domains: Vec<Domain>,
    allow_clients: BTreeSet<Subnet>,
    prefer_local: bool,
    paths: IgnoredAny,
    redirect_from: IgnoredAny,
    response_headers: IgnoredAny,
    speaks: IgnoredAny,
    auth: IgnoredAny,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "struct Update")]
struct WrittenUpdate {
    /// Belongs to the spec. It is listed here so that the error for an unknown key names every key.
    rollback: bool,
    /// Takes a snapshot before a new generation starts, and restores it if that generation never becomes healthy. The
    /// VM is stopped while the snapshot is taken.
    rollback_data: bool,
    /// How many replicas may be unavailable at once. Updates, drains and rebalancing share this limit.
    #[schemars(range(min = 1, max = 1000))]
    max_parallel: u32,
    /// How many replicas are updated first. If one of them fails, the others keep their generation.
    #[schemars(range(max = 1000))]
    canary: u32,
    /// When the other replicas follow the canaries: `auto` once the canaries have stayed healthy, `manual` after
    /// `blixard deployment promote`.
    promote: Promote,
    /// How long an updated VM must stay healthy before the deployment continues, in milliseconds. The default is 10
    /// seconds with `replicas`, and otherwise 0.
    #[serde(deserialize_with = "units::optional_milliseconds")]
    #[schemars(with = "Option<units::RestartAfter>")]
    min_healthy_ms: Option<u64>,
    /// Names of VMs of the same tenant that are deployed first. This VM waits until each of them is healthy or, for a
    /// task, has succeeded.
    after: Vec<String>,
    /// How a running VM is replaced in an update, a drain or a rebalance. With `surge`, a second instance boots first,
    /// and the VM stops once that is healthy and has its traffic. Both then run for a while, so it is refused for VMs
    /// with persistent volumes, devices or their own taps. With `switch`, the running guest activates each generation
    /// that needs no reboot.
    #[schemars(with = "UpdateStrategy")]
    strategy: WrittenStrategy,
}

#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum WrittenStrategy {
    Restart,
    Surge,
    Switch,
}

impl Default for WrittenUpdate {
    fn default() -> Self {
        let Rollout { max_parallel, canary, promote, min_healthy_ms, .. } = Rollout::default();
        Self {
            rollback: true,
            rollback_data: false,
            max_parallel,
            canary,
            promote,
            min_healthy_ms,
            after: Vec::new(),
            strategy: WrittenStrategy::Restart,
        }
    }
}

impl Rollout {
    /// Parses and validates the `blixard` attribute of a runner, which holds a spec and its rollout settings.
    ///
    /// # Errors
    /// Returns the first problem and its key.
    pub fn parse_with_spec(json: &Value) -> Result<(Spec, Self), SpecError> {
        check_schema(json)?;
        let json = &crate::spec::data::without_keys(json);
        let Written { replicas, update, backup, ports } =
            serde_path_to_error::deserialize(json).map_err(|error| {
                let key = error.path().to_string();
                SpecError { key, problem: SpecProblem::Shape(error.into_inner().to_string()) }
            })?;
        let WrittenUpdate {
            rollback,
            rollback_data,
            max_parallel,
            canary,
            promote,
            min_healthy_ms,
            after,
            strategy,
        } = update;
        let mut keys = json.as_object().cloned().unwrap_or_default();
        keys.remove("replicas");
        keys.remove("backup");
        let written =
            keys.get_mut("ports").and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut);
        for port in written.filter_map(Value::as_object_mut) {
            port.retain(|key, _| !Route::KEYS.iter().chain(&HttpRoute::KEYS).any(|known| known == key));
        }
        let route = |WrittenPort { domains, allow_clients, prefer_local, .. }| Route {
            domains,
            allow_clients,
            prefer_local,
        };
        let routes = ports.into_iter().map(|(name, port)| (name, route(port)));
        let routes = routes.filter(|(_, route)| *route != Route::default()).collect();
        keys.insert("update".to_owned(), json!({ "rollback": rollback }));
        let mut spec = Spec::from_json(&Value::Object(keys))?;
        let strategy = match strategy {
            WrittenStrategy::Restart => UpdateStrategy::Restart,
            WrittenStrategy::Surge => UpdateStrategy::Surge,
            WrittenStrategy::Switch => spec.enable_switch().map(|()| UpdateStrategy::Restart)?,
        };
        spec.check_directories()?;
        let after = parse_after(&spec.tenant, &after)?;
        let protection = Protection { backup, rollback_data };
        let rollout = Self {
            replicas,
            max_parallel,
            canary,
            promote,
            min_healthy_ms,
            after,
            strategy,
            protection,
            routes,
        };
        rollout.validate(&spec)?;
        http::parse(json, &spec)?;
        Ok((spec, rollout))
    }

    /// The inverse of [`Rollout::parse_with_spec`].
    ///
    /// # Errors
    /// Never fails in practice, because JSON can represent every spec.
    pub fn to_json_with_spec(&self, spec: &Spec) -> Result<Value, serde_json::Error> {
        let mut json = serde_json::to_value(spec)?;
        if let Some(keys) = json.as_object_mut().filter(|_| !self.is_default()) {
            let mut update = json!({
                "rollback": spec.update.rollback,
                "maxParallel": self.max_parallel,
                "canary": self.canary,
                "promote": self.promote,
                "minHealthyMs": self.min_healthy_ms,
                "after": self.after,
            });
            if let Some(update) = update.as_object_mut().filter(|_| !self.protection.is_default()) {
                update.insert("rollbackData".to_owned(), json!(self.protection.rollback_data));
                keys.insert("backup".to_owned(), json!(self.protection.backup));
            }
            if let Some(update) = update.as_object_mut().filter(|_| !self.strategy.is_default()) {
                update.insert("strategy".to_owned(), json!(self.strategy));
            }
            keys.insert("update".to_owned(), update);
            keys.insert("replicas".to_owned(), json!(self.replicas));
        }
        for (name, route) in &self.routes {
            let port = json.get_mut("ports").and_then(|ports| ports.get_mut(name)?.as_object_mut());
            if let (Some(port), Value::Object(keys)) = (port, serde_json::to_value(route)?) {
                port.extend(keys);
            }
        }
        Ok(json)
    }

    /// Checks the limits of the settings, and that they suit the spec.
    ///
    /// # Errors
    /// Returns the first problem and its key.
    pub fn validate(&self, spec: &Spec) -> Result<(), SpecError> {
        const NEEDS_REPLICAS: &str = "this needs `replicas`";
        range("replicas", self.replicas.unwrap_or(1).into(), 1..=REPLICAS_MAX)?;
        range("update.maxParallel", self.max_parallel.into(), 1..=REPLICAS_MAX)?;
        range("update.minHealthyMs", self.min_healthy(), 0..=MIN_HEALTHY_MAX_MS)?;
        if let Some(replicas) = self.replicas {
            check_replicable(replicas, spec)?;
            range("update.canary", self.canary.into(), 0..=replicas.into())?;
        } else if self.max_parallel != 1 {
            return rule_broken("update.maxParallel".to_owned(), &self.max_parallel, NEEDS_REPLICAS);
        } else if self.canary != 0 {
            return rule_broken("update.canary".to_owned(), &self.canary, NEEDS_REPLICAS);
        }
        if self.promote == Promote::Manual && self.canary == 0 {
            return rule_broken("update.promote".to_owned(), &"manual", "this needs `update.canary`");
        }
        if spec.kind == VmKind::Task && self.min_healthy() != 0 {
            let rule = "a task has no health; VMs that come after it wait until it has succeeded";
            return rule_broken("update.minHealthyMs".to_owned(), &self.min_healthy(), rule);
        }
        if let Some(obstacle) = spec.surge_obstacle().filter(|_| self.strategy == UpdateStrategy::Surge) {
            return rule_broken("update.strategy".to_owned(), &"surge", obstacle);
        }
        routing::validate(&self.routes, spec)?;
        self.protection.validate(spec, self.replicas.is_some())
    }
}

/// Rejects a spec with a value that its replicas cannot share.
fn check_replicable(replicas: u32, spec: &Spec) -> Result<(), SpecError> {
    let claim = spec.claims().into_iter().find(|claim| !matches!(claim, Claim::Port(..)));
    let rule = match claim {
        _ if spec.kind == VmKind::Task => "a task cannot have replicas",
        Some(Claim::VsockCid(_)) => "the replicas would share one `vsockCid`; remove it",
        Some(_) if spec.interfaces.is_empty() => {
            "the replicas would share a `mac` in `network.lans`; remove it"
        }
        Some(_) => "the replicas would share the MAC addresses in `interfaces`; use `network.mode` instead",
        None if spec.places().next().is_some() => {
            "the replicas would keep their state at the same path; use a relative one"
        }
        None if spec.volumes.iter().any(|volume| volume.kind == VolumeKind::Shared) => {
            "the replicas would write to the same shared volume; use a local volume, of which each gets its own"
        }
        None if spec.identity.as_ref().is_some_and(|identity| *identity != Identity::default()) => {
            "the replicas would share `identity.hostName` or `identity.machineId`; remove them"
        }
        None => return Ok(()),
    };
    rule_broken("replicas".to_owned(), &replicas, rule)
}

/// Resolves and checks the names in `update.after`.
pub fn parse_after(tenant: &TenantName, names: &[String]) -> Result<Vec<VmId>, SpecError> {
    let mut after = BTreeSet::new();
    for (at, name) in names.iter().enumerate() {
        let key = format!("update.after[{at}]");
        let full = if name.contains('/') { name.clone() } else { format!("{tenant}/{name}") };
        let id: VmId = full.parse().map_err(|error: NameError| SpecError {
            key: key.clone(),
            problem: SpecProblem::Shape(error.to_string()),
        })?;
        if id.tenant() != tenant {
            rule_broken(key, name, "a VM can wait only for VMs of its own tenant")?;
        } else if !after.insert(id) {
            duplicate(key, name)?;
        }
    }
    Ok(after.into_iter().collect())
}

/// Adds the rollout settings to the JSON schema of [`Spec`].
pub(in crate::spec) fn extend_schema(root: &mut Value) {
    let written = schemars::schema_for!(Written).to_value();
    let additions = [
        ("/properties", "/properties", &["backup", "replicas"][..]),
        ("/$defs/Route/properties", "/$defs/Port/properties", &Route::KEYS[..]),
        ("/$defs", "/$defs", &["Backup", "Keep", "Promote", "RepositoryName", "UpdateStrategy"][..]),
        (
            "/$defs/WrittenUpdate/properties",
            "/$defs/Update/properties",
            &["after", "canary", "maxParallel", "minHealthyMs", "promote", "rollbackData", "strategy"][..],
        ),
    ];
    for (from, to, keys) in additions {
        let copy = |key: &&str| Some(((*key).to_owned(), written.pointer(from)?.get(*key)?.clone()));
        let copies: Map<String, Value> = keys.iter().filter_map(copy).collect();
        if let Some(object) = root.pointer_mut(to).and_then(Value::as_object_mut) {
            object.extend(copies);
        }
    }
    crate::spec::data::extend_schema(root);
    http::extend_schema(root);
    crate::spec::lan::extend_schema(root);
    crate::spec::switch::extend_schema(root);
}
