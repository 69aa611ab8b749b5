//! Keeps the output about many VMs short.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use blixard_api::view::{count, one_line};
use blixard_model::VmId;
use blixard_model::alike::{self, Alike, LISTED_MAX};

use super::Out;

/// A line about one VM.
pub(crate) struct VmLine<'a> {
    pub(crate) vm: &'a str,
    pub(crate) node: &'a str,
    pub(crate) text: String,
}

impl<'a> VmLine<'a> {
    pub(crate) fn about_first_vm(text: &'a str) -> Self {
        Self { vm: vm_in(text), node: "", text: text.to_owned() }
    }

    /// Console lines follow the first line, and differ between equal guests. So only replicas are taken to share a cause.
    fn key(&self) -> String {
        let names = [self.vm, self.node];
        match self.text.split_once('\n') {
            Some((first, _)) => {
                format!("{} {}", alike::without_replica(self.vm), alike::pattern(first, &names))
            }
            None => alike::pattern(&self.text, &names),
        }
    }

    /// For settings and sizes, whose every digit counts.
    fn exact_key(&self) -> String {
        let text = if self.vm.is_empty() { self.text.clone() } else { self.text.replace(self.vm, "*") };
        if self.node.is_empty() { text } else { text.replace(&format!(" on {}", self.node), " on *") }
    }
}

/// Of the lines that say the same, keeps the first, with the number of the others.
pub(crate) fn condense(lines: Vec<VmLine<'_>>, shows_all: bool) -> Vec<String> {
    alike::group(lines, shows_all, VmLine::key).into_iter().map(describe).collect()
}

/// Like [`condense`], but the texts may differ only in their VMs and nodes.
pub(crate) fn condense_equal(lines: Vec<VmLine<'_>>, shows_all: bool) -> Vec<String> {
    alike::group(lines, shows_all, VmLine::exact_key).into_iter().map(describe).collect()
}

pub(crate) fn write_condensed(out: &mut Out<'_>, lines: Vec<VmLine<'_>>) -> io::Result<()> {
    condense_equal(lines, out.wide).iter().try_for_each(|line| writeln!(out, "{line}"))
}

/// Like [`write_condensed`], below a heading.
pub(crate) fn write_indented(out: &mut Out<'_>, lines: Vec<VmLine<'_>>) -> io::Result<()> {
    let entries = condense_equal(lines, out.wide);
    entries.iter().flat_map(|entry| entry.lines()).try_for_each(|line| writeln!(out, "  {line}"))
}

fn describe(group: Alike<VmLine<'_>>) -> String {
    match group.others_text(|line| line.vm) {
        Some(others) => format!("{}\n  {}", group.first.text, one_line(&others)),
        None => group.first.text,
    }
}

/// Filters the lines that are printed as they arrive.
#[derive(Debug, Default)]
pub(crate) struct Repeats {
    pub(crate) shows_all: bool,
    seen: BTreeMap<String, usize>,
    left_out: usize,
    has_announced_omission: bool,
    /// The messages beyond the limit of their kind.
    held_back: Vec<String>,
    tenths_done: usize,
}

impl Repeats {
    pub(crate) fn new(shows_all: bool) -> Self {
        Self { shows_all, ..Self::default() }
    }

    pub(crate) const fn condenses(&self, vms: usize) -> bool {
        !self.shows_all && vms > LISTED_MAX
    }

    /// Among many `vms`, only the first VM to reach a stage is named.
    pub(crate) fn admits_stage(&mut self, line: &VmLine<'_>, vms: usize) -> bool {
        let is_admitted = !self.condenses(vms) || self.count(line.key()) == 1;
        self.left_out += usize::from(!is_admitted);
        is_admitted
    }

    /// What to print for a stage, in a command that does not end with [`Self::take_notes`].
    pub(crate) fn stage(&mut self, line: VmLine<'_>, vms: usize) -> Option<String> {
        if self.admits_stage(&line, vms) {
            return Some(line.text);
        }
        let is_first = !std::mem::replace(&mut self.has_announced_omission, true);
        is_first.then(|| "leaving out lines like those above; `-o wide` prints all".to_owned())
    }

    /// Messages arrive before the number of VMs is known.
    pub(crate) fn admits_message(&mut self, text: &str) -> bool {
        let is_admitted = self.shows_all || self.count(alike::pattern(text, &[])) <= LISTED_MAX;
        if !is_admitted {
            self.held_back.push(one_line(text));
        }
        is_admitted
    }

    /// Returns how often the key has been seen, including this time.
    fn count(&mut self, key: String) -> usize {
        let times = self.seen.entry(key).or_default();
        *times += 1;
        *times
    }

    /// A line for each tenth of a large deployment but the last.
    pub(crate) fn progress(&mut self, done: usize, failed: usize, vms: usize) -> Option<String> {
        let tenths = (done * 10).checked_div(vms)?;
        if !self.condenses(vms) || tenths <= self.tenths_done || done == vms {
            return None;
        }
        self.tenths_done = tenths;
        let failures = if failed > 0 { format!(", {failed} of them without success") } else { String::new() };
        Some(format!("{done} of {vms} VMs are done{failures}"))
    }

    /// Counts each kind of the messages that were held back, and the other lines that were left out.
    pub(crate) fn take_notes(&mut self) -> Vec<String> {
        let kinds =
            alike::group_always(std::mem::take(&mut self.held_back), |text| alike::pattern(text, &[]));
        let mut notes = Vec::new();
        for kind in kinds {
            let others = kind.others_text(|text| vm_in(text)).map(|others| format!("  {others}"));
            notes.extend([kind.first].into_iter().chain(others));
        }
        let left_out = std::mem::take(&mut self.left_out);
        if left_out > 0 {
            notes
                .push(format!("left out {} like those above; `-o wide` prints all", count(left_out, "line")));
        }
        notes
    }
}

/// The VM that a message is about, or an empty name.
fn vm_in(message: &str) -> &str {
    let is_vm = |word: &&str| word.contains('/') && word.parse::<VmId>().is_ok();
    message.split([' ', ':', ',']).find(is_vm).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condensed(text: impl Fn(&str) -> String, by: fn(Vec<VmLine<'_>>, bool) -> Vec<String>) -> Vec<String> {
        let replicas = (0..12).map(|index| format!("a/web-{index}"));
        let names: Vec<_> = replicas.chain(["a/db".to_owned()]).collect();
        by(names.iter().map(|vm| VmLine { vm, node: "n1", text: text(vm) }).collect(), false)
    }

    #[test]
    fn only_replicas_share_their_console_lines() {
        let lines = condensed(|vm| format!("{vm}: failed; last console output:\nreason of {vm}"), condense);
        assert_eq!(lines.len(), 2);
        assert!(lines[0].contains("and 11 more") && lines[1].ends_with("reason of a/db"), "{lines:?}");
    }

    #[test]
    fn different_sizes_are_not_equal() {
        let text = |vm: &str| format!("{vm}: {} MiB on n1", if vm == "a/db" { 512 } else { 256 });
        assert_eq!(condensed(text, condense).len(), 1);
        assert_eq!(condensed(text, condense_equal).len(), 2);
    }

    #[test]
    fn every_message_is_printed_or_counted() {
        let mut repeats = Repeats::default();
        let printed = (0..24).filter(|index| repeats.admits_message(&format!("a/web-{index}: deleting")));
        assert_eq!(printed.count(), 12);
        assert_eq!(
            repeats.take_notes(),
            ["a/web-12: deleting", "  and 11 more like it: a/web-13, a/web-14, a/web-15, …"]
        );
        assert_eq!(repeats.take_notes(), [""; 0]);
    }
}
