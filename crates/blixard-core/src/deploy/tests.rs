//! Test data for deployments that have not been built yet.

use blixard_model::Definition;
use serde_json::Value;

use super::validate::ValidatedVm;
use crate::fixture::{SYSTEM, store_path, vm};
use crate::ports::nix::{EvaluatedVm, FlakeOutput};

pub(super) fn validated(name: &str, runner: &str, spec: Definition) -> ValidatedVm {
    ValidatedVm {
        vm: vm(name),
        drv: store_path(&format!("{runner}.drv")),
        out: store_path(runner),
        system: SYSTEM.to_owned(),
        definition: spec.clone().into(),
        spec,
    }
}

/// A VM whose spec is derived from its definition, as validation does it.
pub(super) fn parsed(name: &str, runner: &str, definition: Definition) -> ValidatedVm {
    ValidatedVm { spec: definition.spec(), ..validated(name, runner, definition) }
}

pub(crate) fn evaluated_vm(attribute: &str, runner: &str, spec: Value) -> EvaluatedVm {
    EvaluatedVm {
        output: FlakeOutput::Microvms,
        attribute: attribute.to_owned(),
        drv: store_path(&format!("{runner}.drv")),
        out: store_path(runner),
        system: SYSTEM.to_owned(),
        spec,
    }
}
