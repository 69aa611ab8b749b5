//! Takes the results of an evaluation from the builder's cache, and adds new ones to it.

use std::collections::BTreeSet;

use blixard_core::deploy::reuse::Printed;
use blixard_core::ports::nix::{EvaluateError, EvaluatedVm, Miss, ProgressSink, Recalled, Selection};

use super::expression::{Listing, naming};
use super::printed::{self, Described};
use super::{Evaluation, Wanted, asked_for, parallel, with_vms};
use crate::cache::SourceCache;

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

/// Assembles a whole evaluation from the results for a source that the builder has seen before.
///
/// Returns `None` if any result is missing. Blocks.
pub(crate) fn recall(cache: &SourceCache, selection: Selection, is_preview: bool) -> Option<Recalled> {
    let mut messages = Vec::new();
    let mut read = |subject: &str| {
        let printed = cache.known(subject)?;
        for text in cache.messages(&printed) {
            // Each VM of a batch has the messages of all.
            if !messages.contains(&text) {
                messages.push(text);
            }
        }
        Some(printed.json)
    };
    let mut list = |listing: Listing<'_>| printed::listing(read(&naming(listing))?.as_bytes()).ok();
    let (flake, mut wanted) = match asked_for(selection) {
        None => list(Listing::AllWithConfigurations).or_else(|| list(Listing::All))?,
        Some(mut asked) => {
            let batch = parallel::take_batch(&mut asked, usize::MAX);
            // More names than fit on a command line are left to the evaluation.
            if !asked.is_empty() {
                return None;
            }
            list(Listing::NamedWithOthers(&batch)).or_else(|| list(Listing::Named(&batch)))?
        }
    };
    let mut vms = Vec::new();
    let mut recalled = BTreeSet::new();
    while let Some(vm) = wanted.pop() {
        match printed::described(&read(&vm.nix())?).ok()? {
            Described::Vm(evaluated) => vms.push(*evaluated),
            Described::Host(guests) => wanted.extend(guests),
        }
        recalled.insert(vm);
    }
    cache.resume_checks(recalled.into_iter().collect(), is_preview);
    Some(Recalled { evaluated: with_vms(flake, vms), messages })
}
