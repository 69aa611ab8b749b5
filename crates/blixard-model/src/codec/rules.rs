//! Checks a definition by the rules of the released types. Every node applies them to the specs that it decodes.

use blixard_types::spec::{DataSettings, SpecProblem, internal};
use blixard_types::{Spec, SpecError};
use serde_json::Value;

use super::{encode_rollout, encode_spec};
use crate::definition::{Backing, Definition};

/// `json` is the text from which the definition was read.
pub(crate) fn check_released_rules(definition: &Definition, json: &Value) -> Result<(), SpecError> {
    check(definition, json).map_err(|error| as_share_error(definition, &error).unwrap_or(error))
}

fn check(definition: &Definition, json: &Value) -> Result<(), SpecError> {
    let spec = encode_spec(definition);
    spec.validate()?;
    internal::check_written(&spec)?;
    internal::parse_after(&definition.tenant, &definition.update.after)?;
    encode_rollout(definition).validate(&spec)?;
    DataSettings::parse(&without_newer_keys(json.clone()), &without_other_interfaces(definition)).map(drop)
}

/// The released parser always refuses `auth` beside them.
fn without_other_interfaces(definition: &Definition) -> Spec {
    let mut definition = definition.clone();
    definition.interfaces.clear();
    if let Some(network) = &mut definition.network {
        network.lans.clear();
    }
    encode_spec(&definition)
}

/// The released parser refuses an unknown key in `auth`.
fn without_newer_keys(mut json: Value) -> Value {
    let ports = json.get_mut("ports").and_then(Value::as_object_mut).into_iter().flatten();
    for auth in ports.filter_map(|(_, port)| port.get_mut("auth")?.as_object_mut()) {
        auth.remove("only");
        auth.remove("allowPreflight");
        auth.remove("allowOtherInterfaces");
    }
    json
}

/// Rewords an error about the volume of a share, because the flake has no such entry in `volumes`.
fn as_share_error(definition: &Definition, error: &SpecError) -> Option<SpecError> {
    let (position, field) = error.key.strip_prefix("volumes[")?.split_once("].")?;
    let position = position.parse().ok().filter(|position| *position >= definition.volumes.len())?;
    let backing = definition.storage().into_iter().nth(position)?.backing;
    let mut shares = definition.shares.iter().enumerate();
    let (index, share) =
        shares.find(|(_, share)| share.holds_state() && Backing::directory(&share.source) == backing)?;
    let broken = |value: &str, rule| SpecProblem::Rule { value: value.to_owned(), rule };
    let (field, problem) = match (field, &error.problem) {
        ("name", SpecProblem::Duplicate { .. }) => ("tag", broken(&share.tag, NAME_TAKEN)),
        ("name", _) => ("tag", broken(&share.tag, NAME_INVALID)),
        ("image", SpecProblem::Duplicate { .. }) => ("source", broken(&share.source, OVERLAPS)),
        ("image", SpecProblem::Rule { rule, .. }) => ("source", broken(&share.source, rule)),
        (field, problem) => (field, problem.clone()),
    };
    Some(SpecError { key: format!("shares[{index}].{field}"), problem })
}

const NAME_TAKEN: &str = "a share that holds state is a volume named after its tag, and the VM has another volume \
     of that name; choose another tag";
const NAME_INVALID: &str = "a share that holds state is a volume named after its tag; use lower-case letters, \
     digits and `-`";
const OVERLAPS: &str =
    "it overlaps the path of another volume or state share of the VM; choose another directory";
