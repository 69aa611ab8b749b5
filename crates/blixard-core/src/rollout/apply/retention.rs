//! Drops the oldest records of deployments. A flake that has VMs keeps its newest ones, whatever other flakes do.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{TenantName, VmId};

use crate::model::{
    ClusterState, DEPLOYMENTS_KEPT, DEPLOYMENTS_KEPT_PER_FLAKE, Deployment, Feature, STEPS_KEPT,
};

impl ClusterState {
    pub(super) fn drop_old_deployments(&mut self) {
        let deployments = &self.rollouts.deployments;
        let ended: Vec<_> = deployments.iter().filter(|(_, record)| !record.is_open()).collect();
        let mut steps: usize = deployments.values().map(|record| record.steps.len()).sum();
        let mut old = BTreeSet::new();
        for (number, record) in &ended {
            if ended.len() - old.len() < DEPLOYMENTS_KEPT && steps <= STEPS_KEPT {
                break;
            }
            steps -= record.steps.len();
            old.insert(**number);
        }
        if !old.is_empty() && self.has(Feature::FlakeHistory) {
            old = &old - &self.recent_deployments_of_flakes();
        }
        for number in old {
            self.drop_deployment(number);
        }
    }

    fn recent_deployments_of_flakes(&self) -> BTreeSet<u64> {
        let mut flakes = BTreeMap::<_, Vec<_>>::new();
        for (number, record) in self.rollouts.deployments.iter().rev() {
            flakes.entry(self.flake_key(record)).or_default().push((*number, record));
        }
        let has_vms = |record: &Deployment| {
            record.vms().any(|id| self.vms.get(id).is_some_and(|vm| vm.flake().matches(record.flake())))
        };
        let mut recent = BTreeSet::new();
        for records in flakes.values().filter(|records| records.iter().any(|(_, record)| has_vms(record))) {
            let mut steps = 0;
            for (index, (number, record)) in records.iter().take(DEPLOYMENTS_KEPT_PER_FLAKE).enumerate() {
                steps += record.steps.len();
                // Two records are enough to return to the previous deployment.
                if index < 2 || steps <= STEPS_KEPT / 4 {
                    recent.insert(*number);
                }
            }
        }
        recent
    }

    /// Under a policy, another tenant may use the same name for its flake.
    fn flake_key<'a>(&self, record: &'a Deployment) -> (&'a str, Option<&'a TenantName>) {
        match &record.named {
            Some(named) => {
                let first = if self.access.policy.is_some() { record.vms().next() } else { None };
                (named.name.as_str(), first.map(VmId::tenant))
            }
            None => (record.source.as_str(), None),
        }
    }

    fn drop_deployment(&mut self, number: u64) {
        let Some(dropped) = self.rollouts.deployments.remove(&number) else { return };
        if self.has(Feature::FlakeHistory) {
            let earlier = self.rollouts.deployments.range(..number).map(|(earlier, record)| {
                (*earlier, self.has_later_deployments(*earlier) && !self.is_same_flake(&dropped, record))
            });
            for (earlier, is_complete) in earlier.collect::<Vec<_>>() {
                if let Some(record) = self.rollouts.deployments.get_mut(&earlier) {
                    record.has_later_records = is_complete;
                }
            }
        }
        self.rollouts.forgotten = self.rollouts.forgotten.max(number);
    }

    /// Whether every later record of this one's flake is kept. A rollback needs them all, because each has only the VMs
    /// that it changed.
    pub(super) fn has_later_deployments(&self, number: u64) -> bool {
        number > self.rollouts.forgotten
            || self.rollouts.deployments.get(&number).is_some_and(|record| record.has_later_records)
    }
}
