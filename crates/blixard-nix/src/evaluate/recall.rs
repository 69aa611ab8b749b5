//! Assembles a whole evaluation from the builder's results for a source that it has seen before.

use std::collections::BTreeSet;

use blixard_core::ports::nix::{Recalled, Selection};

use super::expression::{Listing, naming};
use super::printed::{self, Described};
use super::{asked_for, parallel, with_vms};
use crate::cache::SourceCache;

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
