//! One-line summaries of a VM's spec. The JSON output has the full spec.
//!
//! The spec is read as untyped JSON, so that the known parts of a newer daemon's spec are still shown.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_api::view::{duration, mebibytes, one_line};
use blixard_model::{Backing, Definition, legacy};
use serde_json::Value;

fn text<'a>(of: &'a Value, key: &str) -> &'a str {
    of.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn number(of: &Value, key: &str) -> Option<u64> {
    of.get(key)?.as_u64()
}

fn resource(spec: &Value, key: &str) -> Option<u64> {
    number(spec.get("resources")?, key)
}

pub(crate) fn is_task(spec: &Value) -> bool {
    text(spec, "kind") == "task"
}

pub(crate) fn health_deadline(spec: &Value) -> Duration {
    Duration::from_millis(
        spec.get("health").and_then(|health| number(health, "deadlineMs")).unwrap_or_default(),
    )
}

pub(crate) fn stop_timeout(spec: &Value) -> Duration {
    Duration::from_millis(number(spec, "stopTimeoutMs").unwrap_or_default())
}

pub(crate) fn labels(spec: &Value) -> BTreeMap<String, String> {
    let labels = spec.get("labels").and_then(Value::as_object).into_iter().flatten();
    labels.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// The keys of the VM's definition that its spec stores.
pub(crate) fn definition(spec: &Value) -> Option<Definition> {
    serde_json::from_value::<legacy::Spec>(spec.clone()).ok().map(Definition::from)
}

pub(crate) fn vcpus(spec: &Value) -> Option<u64> {
    resource(spec, "vcpus")
}

pub(crate) fn memory(spec: &Value) -> Option<String> {
    resource(spec, "memoryMib").map(mebibytes)
}

/// Formats and joins the elements of the list `key` of a VM's spec. Returns `None` if it is missing or empty.
fn each(spec: &Value, key: &str, describe: impl Fn(&Value) -> String) -> Option<String> {
    let all: Vec<String> =
        spec.get(key)?.as_array()?.iter().map(|element| one_line(&describe(element))).collect();
    (!all.is_empty()).then(|| all.join(", "))
}

pub(crate) fn interfaces(spec: &Value) -> Option<String> {
    each(spec, "interfaces", |interface| {
        let bridge = match text(interface, "bridge") {
            "" => String::new(),
            bridge => format!(" on {bridge}"),
        };
        format!("{} {} {}{bridge}", text(interface, "kind"), text(interface, "id"), text(interface, "mac"))
    })
}

pub(crate) fn volumes(spec: &Value) -> Option<String> {
    each(spec, "volumes", |volume| {
        if Backing::decode(text(volume, "image")).is_directory() {
            return format!("{} (share)", text(volume, "name"));
        }
        let size = number(volume, "sizeMib").map_or_default(|mib| format!(", {mib} MiB"));
        format!("{} ({}{size})", text(volume, "name"), text(volume, "kind"))
    })
}

/// Summarises the health checks in a VM's spec as one line.
pub(crate) fn health(spec: &Value) -> Option<String> {
    let health = spec.get("health")?;
    let up = number(health, "activeForMs")
        .map(|ms| format!("must stay up for {}", duration(Duration::from_millis(ms))));
    let checks = each(health, "checks", |check| {
        let port = number(check, "port").map_or_default(|port| format!(":{port}"));
        format!("{} {}{port}{}", text(check, "kind"), text(check, "address"), text(check, "path"))
    });
    let units = each(health, "units", |unit| format!("{} must be active", unit.as_str().unwrap_or_default()));
    let is_default = checks.is_none()
        && units.is_none()
        && !is_task(spec)
        && spec.get("agent").is_some_and(Value::is_object);
    let default = is_default.then(|| "must boot with no failed or crashing unit".to_owned());
    let conditions: Vec<String> = up.into_iter().chain(default).chain(units).chain(checks).collect();
    (!conditions.is_empty()).then(|| conditions.join(", then "))
}

/// Reads the `spec` of a VM in the API.
pub(crate) fn parse(json: &str) -> serde_json::Result<Definition> {
    serde_json::from_str::<legacy::Spec>(json).map(Definition::from)
}
