//! Takes the results of an evaluation from the builder's cache, and adds new ones to it.

use std::collections::BTreeSet;

use blixard_core::deploy::reuse::Printed;
use blixard_core::ports::nix::{EvaluateError, EvaluatedVm, Miss, ProgressSink};

use super::printed::{self, Described};
use super::{Evaluation, Wanted};

impl Evaluation<'_> {
    /// Returns the reused VMs, and those that need an evaluation.
    pub(super) async fn reuse(
        &self,
        mut wanted: Vec<Wanted>,
        progress: &ProgressSink,
    ) -> Result<(Vec<EvaluatedVm>, Vec<Wanted>), EvaluateError> {
        let Some(cache) = self.cache else {
            for vm in &wanted {
                self.verdicts.add(vm, Some(Miss::Off));
            }
            return Ok((Vec::new(), wanted));
        };
        let (mut hits, mut misses) = (Vec::new(), Vec::new());
        while let Some(vm) = wanted.pop() {
            let subject = vm.nix();
            match cache.blocking(move |cache| cache.find(&subject)).await.unwrap_or(Err(Miss::New)) {
                Ok(printed) => {
                    self.count(printed.json.len())?;
                    cache.replay(&printed, progress);
                    match printed::described(&printed.json)? {
                        Described::Vm(evaluated) => hits.push((vm, *evaluated)),
                        Described::Host(guests) => {
                            self.verdicts.add(&vm, None);
                            self.verdicts.mark_host(&vm);
                            wanted.extend(guests);
                        }
                    }
                }
                Err(miss) => misses.push((vm, miss)),
            }
        }
        // Garbage collection may have removed both the runner and the means to build it.
        let paths = hits.iter().flat_map(|(_, vm)| [vm.drv.clone(), vm.out.clone()]).collect();
        let missing = BTreeSet::from_iter(self.queries.missing(paths).await?);
        let mut vms = Vec::new();
        for (vm, evaluated) in hits {
            if missing.contains(&evaluated.drv) && missing.contains(&evaluated.out) {
                misses.push((vm, Miss::Collected));
            } else {
                self.verdicts.add(&vm, None);
                vms.push(evaluated);
            }
        }
        let misses = misses.into_iter().rev().map(|(vm, miss)| {
            self.verdicts.add(&vm, Some(miss));
            vm
        });
        Ok((vms, misses.collect()))
    }

    /// The result of `subject` for exactly this source.
    pub(super) async fn recall(&self, subject: &str, progress: &ProgressSink) -> Option<String> {
        let (cache, subject) = (self.cache?, subject.to_owned());
        let printed = cache.blocking(move |cache| cache.known(&subject)).await??;
        cache.replay(&printed, progress);
        Some(printed.json)
    }

    pub(super) async fn store(&self, subject: String, printed: Printed) {
        if let Some(cache) = self.cache {
            cache.blocking(move |cache| cache.store(&subject, printed)).await;
        }
    }
}
