//! Parses the JSON output of `evaluate.nix`.

use std::collections::BTreeMap;

use blixard_core::deploy::validate::SPEC_MAX_BYTES;
use blixard_core::model::FlakeName;
use blixard_core::ports::nix::{EvaluateError, Evaluated, EvaluatedVm, FlakeOutput};
use blixard_model::StorePath;
use blixard_model::settings::OnFailure;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use super::expression::Wanted;

/// A parsed spec takes about 80 times the memory of its text. Validation applies the exact limit, once it has removed the
/// keys that are not stored.
const PARSED_MAX_BYTES: usize = 8 * SPEC_MAX_BYTES;

/// The result of `evaluate.nix`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Printed<T> {
    /// Whether the flake defines any VMs.
    provides: bool,
    /// Requested VMs that do not exist.
    missing: Vec<PrintedName>,
    /// The names of all of the flake's `nixosConfigurations`, if all VMs were requested.
    configurations: Option<Vec<String>>,
    /// Those and the names of its `microvms`, if only some were requested.
    defined: Option<Vec<String>>,
    /// The evaluated VMs. Empty if any requested VM is missing.
    vms: Vec<T>,
    /// The flake output `blixard.name`.
    flake_name: Option<PrintedFlakeName>,
    /// The flake output `blixard.deployment`. Its values are strings, or else their Nix types in angle brackets.
    deployment: Option<Value>,
    #[serde(default)]
    repository_tenants: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
struct PrintedDeployment {
    on_failure: OnFailure,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
enum PrintedFlakeName {
    Text(String),
    /// The Nix type of a value that is not a string.
    Type(String),
}

impl PrintedFlakeName {
    fn check(self) -> Result<FlakeName, EvaluateError> {
        let found = match self {
            Self::Text(text) if text.len() > FlakeName::MAX_BYTES => format!("{} bytes long", text.len()),
            Self::Text(text) => match text.parse() {
                Ok(name) => return Ok(name),
                Err(_) => format!("{text:?}"),
            },
            Self::Type(kind) => format!("of type {kind}"),
        };
        Err(EvaluateError::InvalidName { found })
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PrintedName {
    output: PrintedOutput,
    name: String,
    guest: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PrintedVm {
    output: PrintedOutput,
    name: String,
    drv: Value,
    out: Value,
    system: Value,
    spec: Box<RawValue>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
enum PrintedOutput {
    Microvms,
    NixosConfigurations,
}

impl From<PrintedOutput> for FlakeOutput {
    fn from(output: PrintedOutput) -> Self {
        match output {
            PrintedOutput::Microvms => Self::Microvms,
            PrintedOutput::NixosConfigurations => Self::Configurations,
        }
    }
}

/// What an evaluation has found for one requested name.
#[derive(Debug)]
pub(super) enum Described {
    Vm(Box<EvaluatedVm>),
    /// The guests of a microvm.nix host.
    Host(Vec<Wanted>),
}

/// Splits the result of a batch into the JSON of each requested name.
pub(super) fn split(json: &[u8], requested: usize) -> Result<Vec<String>, EvaluateError> {
    let vms: Vec<Box<RawValue>> = parse(json)?.vms;
    if vms.len() != requested {
        return Err(malformed(format!("it has {} VMs instead of {requested}", vms.len())));
    }
    Ok(vms.iter().map(|vm| vm.get().to_owned()).collect())
}

pub(super) fn described(json: &str) -> Result<Described, EvaluateError> {
    #[derive(Deserialize)]
    struct Host {
        guests: Vec<PrintedName>,
    }
    if let Ok(Host { guests }) = serde_json::from_str(json) {
        return Ok(Described::Host(wanted(guests)));
    }
    let vm: PrintedVm = serde_json::from_str(json).map_err(|cause| malformed(cause.to_string()))?;
    vm.check().map(|vm| Described::Vm(Box::new(vm)))
}

/// Parses a listing: the flake's own settings, without any VM, and the names of its VMs.
pub(super) fn listing(json: &[u8]) -> Result<(Evaluated, Vec<Wanted>), EvaluateError> {
    let Printed { configurations, defined, vms, flake_name, deployment, repository_tenants, .. } =
        parse(json)?;
    let deployment = deployment.map(serde_json::from_value).transpose().map_err(|error| {
        EvaluateError::InvalidDeployment { problem: blixard_model::text::one_line(&error.to_string()) }
    })?;
    let PrintedDeployment { on_failure } = deployment.unwrap_or_default();
    let name = flake_name.map(PrintedFlakeName::check).transpose()?;
    let flake = Evaluated { vms: Vec::new(), configurations, defined, name, on_failure, repository_tenants };
    Ok((flake, wanted(vms)))
}

fn wanted(names: Vec<PrintedName>) -> Vec<Wanted> {
    names
        .into_iter()
        .map(|PrintedName { output, name, guest }| Wanted { output: Some(output.into()), name, guest })
        .collect()
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<Printed<T>, EvaluateError> {
    let printed: Printed<T> = serde_json::from_slice(json).map_err(|cause| malformed(cause.to_string()))?;
    if !printed.provides {
        return Err(EvaluateError::NoMicrovms { existing: Vec::new() });
    }
    match printed.missing.first() {
        Some(PrintedName { output, name, .. }) => Err(EvaluateError::NoSuchVm {
            output: (*output).into(),
            attribute: name.clone(),
            existing: Vec::new(),
        }),
        None => Ok(printed),
    }
}

impl PrintedVm {
    /// Validates the fields of an evaluated VM. A flake can return any value in place of a path.
    fn check(self) -> Result<EvaluatedVm, EvaluateError> {
        let Self { output, name: attribute, drv, out, system, spec } = self;
        let output = FlakeOutput::from(output);
        let wrong = |field: &str, value: &Value, wanted: &str| {
            malformed(format!("{field} of `{}.{attribute}` is {value}, not {wanted}", output.name()))
        };
        let path = |value: &Value| value.as_str().and_then(|text| text.parse::<StorePath>().ok());
        let drv = path(&drv)
            .filter(StorePath::is_derivation)
            .ok_or_else(|| wrong("drvPath", &drv, "a derivation in the store"))?;
        let out =
            path(&out).ok_or_else(|| wrong("outPath", &out, "a store path known before it is built"))?;
        let system = system.as_str().ok_or_else(|| wrong("system", &system, "a string"))?.to_owned();
        if spec.get().len() > PARSED_MAX_BYTES {
            let vm = format!("{}.{attribute}", output.name());
            return Err(EvaluateError::SpecTooLarge { vm, key: largest_key(&spec), bytes: spec.get().len() });
        }
        let spec = serde_json::from_str(spec.get()).map_err(|cause| malformed(cause.to_string()))?;
        Ok(EvaluatedVm { output, attribute, drv, out, system, spec })
    }
}

fn largest_key(spec: &RawValue) -> String {
    let keys: BTreeMap<&str, &RawValue> = serde_json::from_str(spec.get()).unwrap_or_default();
    keys.into_iter()
        .max_by_key(|(_, value)| value.get().len())
        .map_or_default(|(key, _)| format!(".{key:.64}"))
}

fn malformed(reason: String) -> EvaluateError {
    EvaluateError::Malformed { reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(printed: &str) -> Result<Option<FlakeName>, String> {
        let json = format!(r#"{{"provides":true,"missing":[],"vms":[],"flakeName":{printed}}}"#);
        listing(json.as_bytes()).map(|(evaluated, _)| evaluated.name).map_err(|error| error.to_string())
    }

    fn on_failure(printed: &str) -> Result<OnFailure, String> {
        let json = format!(r#"{{"provides":true,"missing":[],"vms":[],"deployment":{printed}}}"#);
        listing(json.as_bytes()).map(|(evaluated, _)| evaluated.on_failure).map_err(|error| error.to_string())
    }

    #[test]
    fn oversized_spec_is_refused_with_its_largest_key() {
        let path = format!("/nix/store/{}-runner", "0".repeat(32));
        let json = serde_json::json!({
            "output": "microvms", "name": "big", "drv": format!("{path}.drv"), "out": path, "system": "x86_64-linux",
            "spec": { "schema": 1, "labels": vec!["v"; PARSED_MAX_BYTES / 4] },
        });
        let error = described(&json.to_string()).unwrap_err().to_string();
        assert!(error.starts_with("microvms.big: blixard.labels: the spec is too large"), "{error}");
    }

    #[test]
    fn on_failure_defaults_to_revert_vm() {
        assert_eq!(on_failure("null"), Ok(OnFailure::RevertVm));
        assert_eq!(on_failure("{}"), Ok(OnFailure::RevertVm));
        assert_eq!(on_failure(r#"{"onFailure":"revert-all"}"#), Ok(OnFailure::RevertAll));
    }

    #[test]
    fn invalid_deployment_output_is_described() {
        for (printed, problem) in [
            (r#"{"onFailure":"<bool>"}"#, "`<bool>`, expected `revert-vm` or `revert-all`"),
            (r#"{"onfailure":"revert-all"}"#, "`onfailure`, expected `onFailure`"),
            (r#""revert-all""#, "expected an attribute set"),
        ] {
            let error = on_failure(printed).unwrap_err();
            assert!(error.contains("`blixard.deployment`") && error.ends_with(problem), "{error}");
        }
    }

    #[test]
    fn flake_name_is_optional() {
        assert_eq!(name("null"), Ok(None));
        assert_eq!(name(r#"{"text":"infra"}"#), Ok("infra".parse().ok()));
    }

    #[test]
    fn invalid_flake_name_is_described() {
        let long = format!(r#"{{"text":"{}"}}"#, "a".repeat(65));
        let cases = [
            (r#"{"text":"A b"}"#, r#""A b""#),
            (r#"{"type":"set"}"#, "of type set"),
            (&long, "65 bytes long"),
        ];
        for (printed, found) in cases {
            let rule = "expected a string of 1 to 64 lower-case letters, digits, `.`, `_` or `-`";
            assert_eq!(name(printed), Err(format!("the flake output `blixard.name` is {found}: {rule}")));
        }
    }
}
