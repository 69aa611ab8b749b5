//! The rules for a new deployment, which add to those for [every stored definition](Definition::validate).

use std::collections::BTreeSet;

use super::input::{duplicate, rule_broken};
use super::{Definition, SpecError, SpecProblem};
use crate::settings::check_http_routes;
use crate::{NameError, VmId, VolumeName};

pub(super) fn check(definition: &Definition) -> Result<(), SpecError> {
    check_keys(definition).map_err(|error| as_share_error(definition, &error).unwrap_or(error))
}

fn check_keys(definition: &Definition) -> Result<(), SpecError> {
    let spec = definition.spec();
    spec.validate()?;
    spec.check_switch()?;
    spec.check_directories()?;
    check_after(definition)?;
    let rollout = definition.rollout();
    rollout.validate(&spec)?;
    check_shares(definition)?;
    let settings = definition.data_settings();
    if let Some(schedule) = &settings.verify {
        schedule.check("backup.verify")?;
    }
    if let Some(name) = &definition.renamed_from {
        in_own_tenant(
            definition,
            "renamedFrom",
            name,
            "a rename stays within its tenant; use `blixard volume copy`",
        )?;
    }
    check_http_routes(&settings.http, &rollout.routes, &spec)?;
    check_renamed_volumes(definition)
}

/// Resolves the name of a VM in a key. `rule` is the error for a VM of another tenant.
fn in_own_tenant(
    definition: &Definition,
    key: &str,
    name: &str,
    rule: &'static str,
) -> Result<VmId, SpecError> {
    let id = definition.parse_id(name).map_err(|error| invalid_name(key, &error))?;
    if *id.tenant() != definition.tenant {
        rule_broken(key.to_owned(), &name, rule)?;
    }
    Ok(id)
}

fn invalid_name(key: &str, error: &NameError) -> SpecError {
    SpecError { key: key.to_owned(), problem: SpecProblem::Shape(error.to_string()) }
}

fn check_after(definition: &Definition) -> Result<(), SpecError> {
    let mut seen = BTreeSet::new();
    for (index, name) in definition.update.after.iter().enumerate() {
        let key = format!("update.after[{index}]");
        if !seen.insert(in_own_tenant(
            definition,
            &key,
            name,
            "a VM can wait only for VMs of its own tenant",
        )?) {
            return duplicate(key, name);
        }
    }
    Ok(())
}

fn check_shares(definition: &Definition) -> Result<(), SpecError> {
    for (index, share) in definition.shares.iter().enumerate() {
        if let Some(name) = &share.renamed_from
            && share.holds_state()
            && let Err(error) = name.parse::<VolumeName>()
        {
            return Err(invalid_name(&format!("shares[{index}].renamedFrom"), &error));
        }
        if share.disposable && definition.volume_of(share).is_some() {
            let rule = "a share with `state` or a relative `source` is kept";
            return rule_broken(format!("shares[{index}].disposable"), &true, rule);
        }
    }
    Ok(())
}

fn check_renamed_volumes(definition: &Definition) -> Result<(), SpecError> {
    let volumes: Vec<_> = definition.storage().collect();
    let mut seen = BTreeSet::new();
    for (index, volume) in volumes.iter().enumerate() {
        let Some(old) = &volume.renamed_from else { continue };
        let key = format!("volumes[{index}].renamedFrom");
        if !volume.is_recorded() {
            return rule_broken(key, old, "only a volume of the kind `local` or `rbd` can be renamed");
        }
        if volumes.iter().any(|other| other.name == old.as_str()) {
            return rule_broken(key, old, "the VM still declares that volume; remove it, or remove this key");
        }
        if !seen.insert(old) {
            return duplicate(key, old);
        }
    }
    Ok(())
}

/// Rewords an error about the volume of a share, because the flake has no such entry in `volumes`.
fn as_share_error(definition: &Definition, error: &SpecError) -> Option<SpecError> {
    let (position, field) = error.key.strip_prefix("volumes[")?.split_once("].")?;
    let position = position.parse().ok().filter(|position| *position >= definition.disks.len())?;
    let backing = definition.storage().nth(position)?.backing;
    let mut shares = definition.shares.iter().enumerate();
    let (index, share) = shares.find(|(_, share)| share.holds_state() && share.backing() == backing)?;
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
