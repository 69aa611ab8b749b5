//! Gives evaluated VMs the defaults that have changed between releases. A stored generation keeps its values, because an
//! unchanged flake must restart no VM.

use blixard_model::definition::{FORMER_STOP_TIMEOUT_MS, STOP_TIMEOUT_MS};
use blixard_types::spec::OnPartition;

use crate::deploy::validate::ValidatedVm;
use crate::model::{ClusterState, Feature};

pub fn apply(state: &ClusterState, vms: &mut [ValidatedVm]) {
    for vm in vms {
        let target = state.vms.get(&vm.vm).and_then(|present| present.target_generation());
        let present = target.and_then(|target| state.specs.get(&target.spec));
        let deployed =
            if target.is_some_and(|target| target.closure.root == vm.out) { present } else { None };
        // Another timeout would restart a guest that otherwise keeps running.
        let running = if vm.spec.switches() { present } else { deployed };
        let keeps_timeout = running.is_some_and(|spec| spec.stop_timeout_ms == FORMER_STOP_TIMEOUT_MS);
        // Until the feature is active, a builder of the last release may deploy the same flake.
        if vm.definition.stop_timeout_ms.is_none() && state.has(Feature::LongerStopTimeout) && !keeps_timeout
        {
            vm.spec.stop_timeout_ms = STOP_TIMEOUT_MS;
        }
        // The first release has stored `stop` as the default.
        if vm.spec.placement.on_partition == OnPartition::Auto {
            vm.spec.placement.on_partition = OnPartition::Stop;
            if deployed != Some(&vm.spec) {
                vm.spec.placement.on_partition = OnPartition::Auto;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::Definition;
    use blixard_types::Spec;

    use super::*;
    use crate::fixture::{Cluster, SYSTEM, spec, store_path, vm};

    fn deployed_as(state: &ClusterState, runner: &str, stop_timeout_ms: Option<u64>) -> Spec {
        let mut spec =
            Spec { stop_timeout_ms: stop_timeout_ms.unwrap_or(FORMER_STOP_TIMEOUT_MS), ..spec(100) };
        spec.placement.on_partition = OnPartition::Auto;
        let definition = Definition { stop_timeout_ms, ..blixard_model::codec::decode_spec(&spec) };
        let mut vms = [ValidatedVm {
            vm: vm("db"),
            drv: store_path("a.drv"),
            out: store_path(runner),
            system: SYSTEM.to_owned(),
            definition: definition.into(),
            spec,
        }];
        apply(state, &mut vms);
        vms[0].spec.clone()
    }

    fn cluster() -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("db", "a", spec(100));
        cluster
    }

    #[test]
    fn unchanged_vm_keeps_the_former_defaults() {
        assert_eq!(deployed_as(&cluster().state, "a", None), spec(100));
    }

    #[test]
    fn new_runner_gets_the_current_defaults() {
        let mut cluster = cluster();
        let changed = deployed_as(&cluster.state, "b", None);
        assert_eq!((changed.placement.on_partition, changed.stop_timeout_ms), (OnPartition::Auto, 120_000));
        cluster.deploy("db", "b", changed.clone());
        assert_eq!(deployed_as(&cluster.state, "b", None), changed);
    }

    #[test]
    fn held_cluster_keeps_the_former_stop_timeout() {
        let mut cluster = cluster();
        cluster.state.machine_version = crate::model::version::StateMachineVersion::V12;
        assert_eq!(deployed_as(&cluster.state, "b", None).stop_timeout_ms, FORMER_STOP_TIMEOUT_MS);
    }

    #[test]
    fn written_stop_timeout_is_never_replaced() {
        for (runner, written) in [("a", STOP_TIMEOUT_MS), ("b", FORMER_STOP_TIMEOUT_MS)] {
            assert_eq!(deployed_as(&cluster().state, runner, Some(written)).stop_timeout_ms, written);
        }
    }
}
