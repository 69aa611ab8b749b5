//! Which generations can be pruned, so that their closures can be garbage collected.
//!
//! The target generation, the running one, the rollback targets with and without data, and both sides of a deployment
//! in progress are never pruned.

use blixard_model::{GenerationNumber, VmId};

use crate::model::{ClusterState, Vm};

/// The generations of each VM that can be pruned: the unused ones, except the VM's newest `keep` generations.
pub fn forgettable(state: &ClusterState, keep: usize) -> Vec<(VmId, GenerationNumber)> {
    let of_vm = |(id, vm): (&VmId, &Vm)| {
        let deploying = state.open_step(id).map(|step| step.after);
        let needed = [
            Some(vm.target),
            vm.run.generation(),
            vm.last_healthy(),
            vm.last_booted(),
            state.revert_point(id),
            deploying,
            state.data.generation_with_data(id),
        ];
        let old = vm.generations.keys().copied().rev().skip(keep);
        old.filter(|number| !needed.contains(&Some(*number)))
            .map(|number| (id.clone(), number))
            .collect::<Vec<_>>()
    };
    state.vms.iter().flat_map(of_vm).collect()
}

#[cfg(test)]
mod tests {
    use blixard_model::NodeId;

    use super::*;
    use crate::fencing::assignment::assignments_of;
    use crate::fixture::{Cluster, place, report, running, spec, vm};
    use crate::model::HealthStatus;
    use crate::model::command::{Command, Outcome};

    /// Five generations of `web`. The third runs, and the fifth is the target.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        for round in 1..=3 {
            cluster.deploy("web", "a", spec(round));
        }
        cluster.ok(place("web", 1, 1));
        cluster.ok(report(1, "web", 1, running(3, HealthStatus::Healthy)));
        for round in 4..=5 {
            cluster.deploy("web", "a", spec(round));
        }
        cluster
    }

    fn kept(cluster: &Cluster) -> Vec<u64> {
        cluster.vm("web").generations.keys().map(|generation| generation.0).collect()
    }

    #[test]
    fn newest_running_and_target_generations_are_kept() {
        let forgotten = |keep| {
            let forgettable = forgettable(&cluster().state, keep).into_iter();
            forgettable.map(|(_, generation)| generation.0).collect::<Vec<_>>()
        };
        assert_eq!(forgotten(5), [0_u64; 0]);
        assert_eq!(forgotten(3), [2, 1]);
        assert_eq!(forgotten(2), [2, 1]);
        assert_eq!(forgotten(1), [4, 2, 1]);
        assert_eq!(forgotten(0), [4, 2, 1]);
    }

    #[test]
    fn pruning_removes_specs_and_is_idempotent() {
        let mut cluster = cluster();
        let specs = cluster.state.specs.len();
        cluster.ok(Command::ForgetGenerations { keep: 2 });
        assert_eq!(kept(&cluster), [3, 4, 5]);
        assert_eq!(cluster.state.specs.len(), specs - 2);
        assert_eq!(cluster.ok(Command::ForgetGenerations { keep: 2 }), Outcome::Unchanged);
        assert_eq!(forgettable(&cluster.state, 2), []);
        assert_eq!(assignments_of(&cluster.state, NodeId(1)).retained.len(), 1);
        assert!(cluster.state.vms.contains_key(&vm("web")));
    }
}
