//! Adapts `placement.onPartition` of evaluated VMs to the cluster that they are deployed to.

use blixard_types::spec::OnPartition;

use crate::deploy::validate::ValidatedVm;
use crate::model::ClusterState;

/// Keeps `stop` in place of `placement.onPartition = "auto"` in each VM that is otherwise unchanged. The first release has
/// stored that default, and an unchanged flake must restart no VM.
pub fn keep_former_default(state: &ClusterState, vms: &mut [ValidatedVm]) {
    for vm in vms.iter_mut().filter(|vm| vm.spec.placement.on_partition == OnPartition::Auto) {
        vm.spec.placement.on_partition = OnPartition::Stop;
        let target = state.vms.get(&vm.vm).and_then(|present| present.target_generation());
        let is_unchanged = target.is_some_and(|target| {
            target.closure.root == vm.out && state.specs.get(&target.spec) == Some(&vm.spec)
        });
        if !is_unchanged {
            vm.spec.placement.on_partition = OnPartition::Auto;
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::fixture::{Cluster, SYSTEM, spec, store_path, vm};

    fn deployed_as(state: &ClusterState, runner: &str) -> OnPartition {
        let mut spec = spec(100);
        spec.placement.on_partition = OnPartition::Auto;
        let (drv, out, system) = (store_path("a.drv"), store_path(runner), SYSTEM.to_owned());
        let mut vms = [ValidatedVm {
            vm: vm("db"),
            drv,
            out,
            system,
            definition: blixard_model::codec::decode_spec(&spec).into(),
            spec,
        }];
        keep_former_default(state, &mut vms);
        vms[0].spec.placement.on_partition
    }

    #[test]
    fn auto_waits_for_next_generation() {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("db", "a", spec(100));
        assert_eq!(deployed_as(&cluster.state, "a"), OnPartition::Stop);
        assert_eq!(deployed_as(&cluster.state, "b"), OnPartition::Auto);
    }
}
