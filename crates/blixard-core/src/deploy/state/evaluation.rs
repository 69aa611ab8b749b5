//! The wrongly reused evaluations, and the replicated cache of versions up to 12, which their logs still fill.

use std::collections::{BTreeMap, VecDeque};

use blixard_model::settings::{DataSettings, OnFailure, Rollout};
use blixard_model::{GuardedPorts, Sha256Hash, StorePath};
use serde::{Deserialize, Serialize};

use crate::model::SourceId;
use crate::time::UnixMillis;

/// Maximum number of cached flake evaluations. The oldest is evicted first. A cluster repeatedly deploys the newest
/// state of a few dozen flakes and selections, and rarely needs older ones.
pub const EVALUATIONS_KEPT: usize = 64;

/// Maximum total size of the flake evaluation cache, including specs. Every server holds the cache in memory and writes
/// it with each checkpoint. At about 1.5 KB per VM, it fits 2,800 VMs.
pub const EVALUATIONS_MAX_BYTES: usize = 4 << 20;

/// A VM's size in the evaluation cache, in addition to its strings and spec: the spec digest and collection overhead.
const VM_OVERHEAD: usize = 128;

/// A hash of everything that a flake evaluation depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EvaluationKey(pub Sha256Hash);

/// The cached result of one flake evaluation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Evaluation {
    /// The VMs that the flake defines, in the order of evaluation.
    pub vms: Vec<CachedVm>,
    /// The names under the flake's `nixosConfigurations`, if all VMs were selected and the flake can list them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configurations: Option<Vec<String>>,
    /// The flake's `blixard.name`. Set only from state machine version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<crate::model::FlakeName>,
    /// The flake's `blixard.deployment.onFailure`. Set only from state machine version 9.
    #[serde(default, skip_serializing_if = "OnFailure::is_default")]
    pub on_failure: OnFailure,
    /// The cached evaluation's size, counted against [`EVALUATIONS_MAX_BYTES`].
    pub bytes: usize,
}

/// One VM of a cached evaluation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CachedVm {
    /// The VM's attribute name in the flake output `microvms`.
    pub attribute: String,
    /// The Nix derivation of the runner, the package that starts the VM.
    pub drv: StorePath,
    /// The store path of the runner, the package that starts the VM.
    pub out: StorePath,
    /// The Nix platform that the VM is built for, such as `x86_64-linux`.
    pub system: String,
    /// The hash of the VM's spec, under which the cluster state stores the spec.
    pub spec: Sha256Hash,
    /// The VM's rollout settings. Set only from state machine version 9.
    #[serde(default, skip_serializing_if = "Rollout::is_default")]
    pub rollout: Rollout,
    /// Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "DataSettings::is_default")]
    pub data: DataSettings,
    /// Set only from state machine version 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub guarded_paths: GuardedPorts,
}

impl CachedVm {
    /// The size that this VM counts against the evaluation cache's limit ([`EVALUATIONS_MAX_BYTES`]), given the length
    /// of its spec.
    pub(crate) fn bytes(&self, spec: usize) -> usize {
        let texts = [self.attribute.as_str(), self.drv.as_str(), self.out.as_str(), &self.system];
        let after = self.rollout.after.iter().map(|vm| vm.tenant().as_str().len() + vm.name().as_str().len());
        let paths = self.data.mount_points.values().chain(&self.data.disposable).map(String::len);
        texts.iter().map(|text| text.len()).chain(after).chain(paths).sum::<usize>() + spec + VM_OVERHEAD
    }
}

/// The number of wrongly reused results that the state records. The oldest is dropped first.
const STALE_KEPT: usize = 16;

/// A VM for which a builder has reused a result that a fresh evaluation did not give.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct StaleEvaluation {
    pub source: SourceId,
    /// The attribute of the VM, or of its microvm.nix host.
    pub name: String,
    pub at: UnixMillis,
}

/// The results of the most recent flake evaluations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EvaluationCache {
    /// The keys of the cached evaluations, oldest first.
    order: VecDeque<EvaluationKey>,
    entries: BTreeMap<EvaluationKey, Evaluation>,
    /// Oldest first. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    stale: VecDeque<StaleEvaluation>,
}

impl EvaluationCache {
    /// The cached flake evaluation for a key, if any.
    pub fn get(&self, key: EvaluationKey) -> Option<&Evaluation> {
        self.entries.get(&key)
    }

    /// The wrongly reused results whose VMs have not been deployed since.
    pub fn stale(&self) -> impl Iterator<Item = &StaleEvaluation> {
        self.stale.iter()
    }

    pub(crate) fn evict_all(&mut self) {
        self.order.clear();
        self.entries.clear();
    }

    /// Also evicts every entry, because it is not known which ones contain the wrong result.
    pub(crate) fn add_stale(&mut self, stale: StaleEvaluation) {
        self.evict_all();
        self.stale.retain(|other| (&other.source, &other.name) != (&stale.source, &stale.name));
        self.stale.push_back(stale);
        if self.stale.len() > STALE_KEPT {
            self.stale.pop_front();
        }
    }

    /// Returns whether the record existed.
    pub(crate) fn remove_stale(&mut self, stale: &StaleEvaluation) -> bool {
        let at = self.stale.iter().position(|other| other == stale);
        at.and_then(|at| self.stale.remove(at)).is_some()
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = Sha256Hash> {
        self.entries.values().flat_map(|entry| entry.vms.iter().map(|vm| vm.spec))
    }

    /// Inserts a flake evaluation as the newest cache entry, and evicts the oldest entries beyond the limits, possibly
    /// including this one. Returns whether the cache changed.
    pub(crate) fn remember(&mut self, key: EvaluationKey, evaluation: Evaluation) -> bool {
        if self.entries.get(&key) == Some(&evaluation) && self.order.back() == Some(&key) {
            return false;
        }
        self.order.retain(|other| *other != key);
        self.order.push_back(key);
        self.entries.insert(key, evaluation);
        while self.order.len() > EVALUATIONS_KEPT || self.bytes() > EVALUATIONS_MAX_BYTES {
            let Some(oldest) = self.order.pop_front() else { break };
            self.entries.remove(&oldest);
        }
        true
    }

    fn bytes(&self) -> usize {
        self.entries.values().map(|entry| entry.bytes).sum()
    }
}

#[cfg(test)]
mod tests;
