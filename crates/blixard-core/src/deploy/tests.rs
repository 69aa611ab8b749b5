//! Test data for deployments that have not been built yet.

use blixard_model::Definition;

use super::validate::ValidatedVm;
use crate::fixture::{SYSTEM, store_path, vm};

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
