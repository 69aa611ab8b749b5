//! Rejects a deployment whose secrets do not exist, before the main build. `apply` checks this again.

use std::collections::BTreeMap;

use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::ClusterState;
use blixard_core::model::rejection::SecretRejection;
use blixard_proto::hint::with_hint;
use blixard_types::{SecretId, Spec, VmId};
use tonic::Status;

use crate::{Server, status};

pub(super) async fn check(server: &Server, vms: &[ValidatedVm]) -> Result<(), Status> {
    if !vms.iter().any(|vm| vm.spec.has_secret_keys()) {
        return Ok(());
    }
    // The secret may just have been set through another server.
    server.linearize().await?;
    server.state_store.read(|state| require_all(state, vms.iter().map(|one| (&one.vm, &one.spec))))
}

/// The error names each missing secret, with the first VM that needs it.
fn require_all<'a>(
    state: &ClusterState,
    vms: impl Iterator<Item = (&'a VmId, &'a Spec)>,
) -> Result<(), Status> {
    let mut missing = BTreeMap::new();
    for (vm, spec) in vms {
        let ids = spec.secrets.iter().filter_map(|name| SecretId::new(vm.tenant().clone(), name).ok());
        for id in ids.filter(|id| !state.secrets.values.contains_key(id)) {
            missing.entry(id).or_insert(vm);
        }
    }
    let mut missing = missing.into_iter().map(|(id, vm)| SecretRejection::Missing { vm: vm.clone(), id });
    if missing.len() <= 1 {
        return missing.next().map_or(Ok(()), |only| Err(status::rejection(&only.into())));
    }
    let text = format!("{} secrets do not exist\n{}", missing.len(), status::listed(missing).join("\n"));
    Err(with_hint(Status::failed_precondition(text), "run `blixard secret set SECRET < FILE` for each"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_missing_secret_is_named_once() {
        let spec = Spec { secrets: ["key", "token"].map(str::to_owned).into(), ..Spec::minimal(1, 64) };
        let vms = ["shop/web-0", "shop/web-1"].map(|name| name.parse::<VmId>().unwrap());
        let refused = require_all(&ClusterState::default(), vms.iter().map(|vm| (vm, &spec))).unwrap_err();
        insta::assert_snapshot!(refused.message(), @"
        2 secrets do not exist
        VM shop/web-0 needs the secret shop/key, which does not exist
        VM shop/web-0 needs the secret shop/token, which does not exist
        ");
    }
}
