//! The keys that tell the cluster which data belongs to a VM: `renamedFrom`, `mountPoint`, `disposable` and `startEmpty`.
//! `autostart`, `backup.verify` and the [`HttpRoutes`] are stored with them, because the released types cannot gain a field.
//!
//! Like the [rollout settings](super::Rollout), a flake writes them inside a VM's spec, but hosts never receive them.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::parse::{duplicate, rule_broken};
use super::{HttpRoutes, Schedule, Share, Spec, SpecError, SpecProblem, VolumeKind, http};
use crate::{NameError, VmId, VolumeName};

/// What a flake says about a VM's data. The serde form is the stored one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[non_exhaustive]
pub struct DataSettings {
    /// The former name of the VM or group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renamed_from: Option<VmId>,
    /// The former name of each volume that has one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed_volumes: BTreeMap<VolumeName, VolumeName>,
    /// Where the guest mounts its local and RBD volumes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mount_points: BTreeMap<VolumeName, String>,
    /// Whether the VM may start empty although another cluster has backups of it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_empty: bool,
    /// When the newest backup is verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify: Option<Schedule>,
    /// The host directories of the shares whose files need not be kept.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub disposable: BTreeSet<String>,
    /// Whether the VM has a writable share and `onPartition = "auto"`, which its [`Spec`] may store as `stop`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_auto_partition: bool,
    /// How the ingress handles the requests for the ports.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub http: HttpRoutes,
    /// Whether a new VM waits for `blixard vm start`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_stopped: bool,
}

/// The settings as they are written. The comments on the fields go into the JSON schema.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Written {
    /// The VM's former name, in the same tenant. The VM takes over its volumes, snapshots, backups and SSH host key. The
    /// key can be removed once the deployment has succeeded.
    renamed_from: Option<String>,
    /// With `false`, the VM's first deployment leaves it stopped until `blixard vm start`.
    autostart: Option<bool>,
    volumes: Vec<WrittenVolume>,
    shares: Vec<WrittenShare>,
    backup: Option<WrittenBackup>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct WrittenVolume {
    /// The volume's former name. The volume takes over its data, snapshots and backups. Its file system keeps its
    /// `label`, so set that before you remove this key.
    #[schemars(with = "Option<String>")]
    renamed_from: Option<VolumeName>,
    /// Where the guest mounts the volume. A deployment warns if it changes.
    mount_point: Option<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct WrittenShare {
    /// Whether the directory belongs to this VM alone, and is part of its snapshots, backups and `update.rollbackData`. It then
    /// counts as a volume that is named after the tag. A share with a relative `source` always does.
    state: bool,
    /// The former name of the volume of a share that holds state.
    renamed_from: Option<String>,
    /// Where the guest mounts the share.
    mount_point: Option<String>,
    /// Whether the VM can do without the files that it has written there. Otherwise a writable share keeps the VM on its
    /// host.
    disposable: bool,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct WrittenBackup {
    /// Lets a new VM start with empty volumes although another cluster has backups of it in the repository.
    start_empty: bool,
    /// When the newest backup is restored and booted in isolation, as by `blixard backup verify`. By default, never.
    verify: Option<Schedule>,
}

const KEYS: [&str; 2] = ["renamedFrom", "autostart"];
/// Each key, with the key of the object or list that has it, and that type's name in the schema.
const NESTED_KEYS: [(&str, &str, &str); 8] = [
    ("state", "shares", "Share"),
    ("renamedFrom", "shares", "Share"),
    ("mountPoint", "shares", "Share"),
    ("renamedFrom", "volumes", "Volume"),
    ("mountPoint", "volumes", "Volume"),
    ("disposable", "shares", "Share"),
    ("startEmpty", "backup", "Backup"),
    ("verify", "backup", "Backup"),
];

impl Spec {
    /// The shares to which the guest can write.
    pub fn writable_shares(&self) -> impl Iterator<Item = &Share> {
        self.shares.iter().filter(|share| !share.read_only && !share.is_store())
    }
}

impl DataSettings {
    /// Whether the flake uses none of these settings for the VM.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Reads the settings from the JSON from which `spec` was parsed.
    ///
    /// # Errors
    /// Returns the first problem and its key.
    pub fn parse(json: &Value, spec: &Spec) -> Result<Self, SpecError> {
        let written: Written = super::parse::read(&super::place::with_share_volumes(json))?;
        for (at, (share, keys)) in spec.shares.iter().zip(&written.shares).enumerate() {
            if keys.disposable && spec.volume_of(share).is_some() {
                rule_broken(
                    format!("shares[{at}].disposable"),
                    &true,
                    "a share with `state` or a relative `source` is kept",
                )?;
            }
        }
        let disposable = spec.shares.iter().zip(&written.shares).filter(|(_, keys)| keys.disposable);
        let WrittenBackup { start_empty, verify } = written.backup.unwrap_or_default();
        verify.iter().try_for_each(|schedule| schedule.check("backup.verify"))?;
        let mut settings = Self {
            renamed_from: written.renamed_from.map(|name| former_name(&name, spec)).transpose()?,
            starts_empty: start_empty,
            starts_stopped: written.autostart == Some(false),
            http: http::parse(json, spec)?,
            verify,
            disposable: disposable.map(|(share, _)| share.source.clone()).collect(),
            has_auto_partition: spec.writable_shares().next().is_some()
                && json.pointer("/placement/onPartition").is_none_or(|value| value == "auto"),
            ..Self::default()
        };
        for (at, (volume, keys)) in spec.volumes.iter().zip(written.volumes).enumerate() {
            let name =
                volume.volume_name().filter(|_| matches!(volume.kind, VolumeKind::Local | VolumeKind::Rbd));
            settings.mount_points.extend(name.clone().zip(keys.mount_point));
            let Some(old) = keys.renamed_from else { continue };
            let key = format!("volumes[{at}].renamedFrom");
            if name.is_none() {
                rule_broken(key, &old, "only a volume of the kind `local` or `rbd` can be renamed")?;
            } else if spec.volumes.iter().any(|other| other.name == old.as_str()) {
                rule_broken(key, &old, "the VM still declares that volume; remove it, or remove this key")?;
            } else if settings.renamed_volumes.values().any(|other| *other == old) {
                duplicate(key, &old)?;
            }
            settings.renamed_volumes.extend(name.map(|name| (name, old)));
        }
        Ok(settings)
    }

    /// The inverse of [`DataSettings::parse`]: adds the keys to the JSON of `spec`.
    pub fn write(&self, json: &mut Value, spec: &Spec) {
        if let Some(keys) = json.as_object_mut().filter(|_| self.starts_stopped) {
            keys.insert("autostart".to_owned(), json!(false));
        }
        let mut set = |object: &str, key: &str, value: Value| {
            if let Some(object) = json.pointer_mut(object).and_then(Value::as_object_mut)
                && !matches!(value, Value::Null | Value::Bool(false))
            {
                object.insert(key.to_owned(), value);
            }
        };
        set("", "renamedFrom", json!(self.renamed_from));
        set("/backup", "startEmpty", json!(self.starts_empty));
        set("/backup", "verify", json!(self.verify));
        set("/placement", "onPartition", json!(self.has_auto_partition.then_some("auto")));
        for (port, route) in &self.http {
            for (key, value) in json!(route).as_object().into_iter().flatten() {
                set(&format!("/ports/{port}"), key, value.clone());
            }
        }
        for (at, share) in spec.shares.iter().enumerate() {
            set(&format!("/shares/{at}"), "disposable", json!(self.disposable.contains(&share.source)));
        }
        for (at, volume) in spec.volumes.iter().enumerate() {
            let Some(name) = volume.volume_name() else { continue };
            set(&format!("/volumes/{at}"), "renamedFrom", json!(self.renamed_volumes.get(&name)));
            set(&format!("/volumes/{at}"), "mountPoint", json!(self.mount_points.get(&name)));
        }
    }
}

fn former_name(name: &str, spec: &Spec) -> Result<VmId, SpecError> {
    let key = "renamedFrom".to_owned();
    let full = if name.contains('/') { name.to_owned() } else { format!("{}/{name}", spec.tenant) };
    let id: VmId = full.parse().map_err(|error: NameError| SpecError {
        key: key.clone(),
        problem: SpecProblem::Shape(error.to_string()),
    })?;
    if *id.tenant() != spec.tenant {
        rule_broken(key, &name, "a rename stays within its tenant; use `blixard volume copy`")?;
    }
    Ok(id)
}

/// A copy of a written spec that lacks these settings.
pub(super) fn without_keys(json: &Value) -> Value {
    let mut json = super::place::with_share_volumes(json);
    let Some(keys) = json.as_object_mut() else { return json };
    keys.retain(|key, _| !KEYS.contains(&key.as_str()));
    for (key, parent, _) in NESTED_KEYS {
        let items = match keys.get_mut(parent) {
            Some(Value::Array(items)) => items.as_mut_slice(),
            Some(only) => std::slice::from_mut(only),
            None => continue,
        };
        for item in items.iter_mut().filter_map(Value::as_object_mut) {
            item.remove(key);
        }
    }
    json
}

/// Adds the settings to the JSON schema of [`Spec`].
pub(super) fn extend_schema(root: &mut Value) {
    let written = schemars::schema_for!(Written).to_value();
    let nested =
        NESTED_KEYS.map(|(key, _, name)| (key, format!("/$defs/Written{name}"), format!("/$defs/{name}")));
    for (key, from, to) in nested.into_iter().chain(KEYS.map(|key| (key, String::new(), String::new()))) {
        let object = root.pointer_mut(&format!("{to}/properties")).and_then(Value::as_object_mut);
        if let Some((object, schema)) = object.zip(written.pointer(&format!("{from}/properties/{key}"))) {
            object.insert(key.to_owned(), schema.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Rollout;

    fn written() -> Value {
        json!({
            "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "renamedFrom": "db",
            "backup": { "to": "main", "startEmpty": true, "verify": { "cron": "0 5 * * 0" } },
            "shares": [{ "tag": "cache", "source": "/srv/cache", "protocol": "9p", "disposable": true }],
            "volumes": [
                { "name": "state", "image": "state.img", "sizeMib": 8, "renamedFrom": "data", "mountPoint": "/var" },
                { "name": "log", "image": "log.img", "sizeMib": 8, "renamedFrom": null, "kind": "local" },
            ],
        })
    }

    #[test]
    fn settings_survive_the_evaluation_cache() {
        let (spec, rollout) = Rollout::parse_with_spec(&written()).unwrap();
        let settings = DataSettings::parse(&written(), &spec).unwrap();
        assert_eq!(json!(settings).as_object().unwrap().len(), 7);
        let mut again = rollout.to_json_with_spec(&spec).unwrap();
        settings.write(&mut again, &spec);
        assert_eq!(DataSettings::parse(&again, &spec).unwrap(), settings);
        assert_eq!(Rollout::parse_with_spec(&again).unwrap(), (spec, rollout));
    }

    #[test]
    fn impossible_renames_name_their_key() {
        for (pointer, value, key) in [
            ("/renamedFrom", json!("shop/db"), "renamedFrom"),
            ("/renamedFrom", json!(["db"]), "renamedFrom"),
            ("/renamedFrom", json!(""), "renamedFrom"),
            ("/volumes/0/renamedFrom", json!("log"), "volumes[0].renamedFrom"),
            ("/volumes/1/renamedFrom", json!("data"), "volumes[1].renamedFrom"),
        ] {
            let mut json = written();
            *json.pointer_mut(pointer).unwrap() = value;
            let (spec, _) = Rollout::parse_with_spec(&json).unwrap();
            assert_eq!(DataSettings::parse(&json, &spec).unwrap_err().key, key);
        }
    }
}
