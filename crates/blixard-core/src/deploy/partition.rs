//! Adapts `placement.onPartition` of evaluated VMs to the cluster that they are deployed to.

use blixard_types::spec::OnPartition;

use crate::deploy::validate::ValidatedVm;
use crate::model::{ClusterState, Feature};

/// Replaces `placement.onPartition = "auto"` with `stop`, the former default, while some server does not know `auto`,
/// and in each VM that would otherwise be unchanged. So an upgrade restarts no VM, and `auto` takes effect with the
/// VM's next generation. Returns whether any spec was altered.
pub fn keep_former_default(state: &ClusterState, vms: &mut [ValidatedVm]) -> bool {
    let mut altered = false;
    for vm in vms.iter_mut().filter(|vm| vm.spec.placement.on_partition == OnPartition::Auto) {
        vm.spec.placement.on_partition = OnPartition::Stop;
        let target = state.vms.get(&vm.vm).and_then(|present| present.target_generation());
        let is_unchanged = target.is_some_and(|target| {
            target.closure.root == vm.out && state.specs.get(&target.spec) == Some(&vm.spec)
        });
        if is_unchanged || !state.has(Feature::AutoOnPartition) {
            altered = true;
        } else {
            vm.spec.placement.on_partition = OnPartition::Auto;
        }
    }
    altered
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::fixture::{Cluster, SYSTEM, spec, store_path, vm};
    use crate::model::version::StateMachineVersion;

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
        let altered = keep_former_default(state, &mut vms);
        assert_eq!(altered, vms[0].spec.placement.on_partition == OnPartition::Stop);
        vms[0].spec.placement.on_partition
    }

    #[test]
    fn auto_waits_for_next_generation_and_for_all_servers() {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("db", "a", spec(100));
        assert_eq!(deployed_as(&cluster.state, "a"), OnPartition::Stop);
        assert_eq!(deployed_as(&cluster.state, "b"), OnPartition::Auto);
        cluster.state.machine_version = StateMachineVersion::V2;
        assert_eq!(deployed_as(&cluster.state, "b"), OnPartition::Stop);
    }
}
