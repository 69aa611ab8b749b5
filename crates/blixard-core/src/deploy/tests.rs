//! Test data for deployments that have not been built yet.

use blixard_model::Spec;

use super::validate::ValidatedVm;
use crate::fixture::{SYSTEM, store_path, vm};

pub(super) fn validated(name: &str, runner: &str, spec: Spec) -> ValidatedVm {
    ValidatedVm {
        vm: vm(name),
        drv: store_path(&format!("{runner}.drv")),
        out: store_path(runner),
        system: SYSTEM.to_owned(),
        definition: blixard_model::codec::decode_spec(&spec).into(),
        spec,
    }
}
