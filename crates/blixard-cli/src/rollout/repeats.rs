//! Keeps the output of a large deployment short.

use std::collections::BTreeMap;

use blixard_model::alike::{self, LISTED_MAX};
use blixard_view::{count, one_line};

/// A line about one VM.
pub(super) struct VmLine<'a> {
    pub(super) vm: &'a str,
    pub(super) node: &'a str,
    pub(super) text: String,
}

impl VmLine<'_> {
    /// Console lines follow the first line, and differ between equal guests.
    fn key(&self) -> String {
        alike::pattern(self.text.lines().next().unwrap_or_default(), &[self.vm, self.node])
    }
}

/// Of the lines that say the same, keeps the first, with the number of the others.
pub(super) fn condense(lines: Vec<VmLine<'_>>, shows_all: bool) -> Vec<String> {
    let groups = alike::group(lines, shows_all, VmLine::key);
    let describe = |group: alike::Alike<VmLine<'_>>| match group.others_text(|line| line.vm) {
        Some(others) => format!("{}\n  {}", group.first.text, one_line(&others)),
        None => group.first.text,
    };
    groups.into_iter().map(describe).collect()
}

/// Filters the lines that are printed as they arrive.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    pub(super) shows_all: bool,
    seen: BTreeMap<String, usize>,
    left_out: usize,
    tenths_done: usize,
}

impl Repeats {
    pub(super) const fn condenses(&self, vms: usize) -> bool {
        !self.shows_all && vms > LISTED_MAX
    }

    /// In a deployment of many `vms`, only the first VM to reach a stage is named.
    pub(super) fn admits_stage(&mut self, line: &VmLine<'_>, vms: usize) -> bool {
        !self.condenses(vms) || self.admits(line.key(), 1)
    }

    /// Messages arrive before the number of VMs is known.
    pub(super) fn admits_message(&mut self, text: &str) -> bool {
        self.shows_all || self.admits(alike::pattern(text, &[]), LISTED_MAX)
    }

    fn admits(&mut self, key: String, limit: usize) -> bool {
        let times = self.seen.entry(key).or_default();
        *times += 1;
        self.left_out += usize::from(*times > limit);
        *times <= limit
    }

    /// A line for each tenth of a large deployment but the last.
    pub(super) fn progress(&mut self, done: usize, failed: usize, vms: usize) -> Option<String> {
        let tenths = (done * 10).checked_div(vms)?;
        if !self.condenses(vms) || tenths <= self.tenths_done || done == vms {
            return None;
        }
        self.tenths_done = tenths;
        let failures = if failed > 0 { format!(", {failed} of them without success") } else { String::new() };
        Some(format!("{done} of {vms} VMs are done{failures}"))
    }

    /// Says once how many lines were left out.
    pub(super) fn take_note(&mut self) -> Option<String> {
        let left_out = std::mem::take(&mut self.left_out);
        (left_out > 0)
            .then(|| format!("left out {} like those above; `-o wide` prints all", count(left_out, "line")))
    }
}
