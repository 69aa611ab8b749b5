//! Copies of what a vm runs, on hosts that do not run it: where it would go if its own host were lost.
//!
//! ```text
//! SetStandby(n2) ──▶ next: n2 lacks it ── Report(Copied) ──▶ next: n2 has it ── Place(n2) ──▶ none
//! SetStandby(n3) ──▶ next: n3 lacks it, before: n2 ── Report(Copied) of n3 ──▶ next: n3 has it
//! ```
//! A copy is given up only once another host has one, or the vm is placed where it is.

use std::collections::BTreeSet;

use blixard_types::{Epoch, GenerationNumber, NodeId};
use serde::{Deserialize, Serialize};

use super::Vm;

/// The hosts that keep copies for a vm.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Standbys {
    /// The one where it would go next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Standby>,
    /// The one before that, until the next one has what the vm should run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Standby>,
}

/// A host that keeps copies for a vm, or is to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Standby {
    /// The host.
    pub node: NodeId,
    /// The vm's newest placement when the host was chosen. What the host says of its copies names it.
    pub epoch: Epoch,
    /// The generations whose closures it has said to have. It keeps them for as long as they are kept at all.
    pub has: BTreeSet<GenerationNumber>,
    /// Why it cannot have the one that it lacks. It goes on trying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
}

impl Standbys {
    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.next.is_none() && self.before.is_none()
    }

    /// All of them, the next one first.
    pub fn iter(&self) -> impl Iterator<Item = &Standby> {
        self.next.iter().chain(&self.before)
    }

    /// Whether a host has said to have a generation's closure.
    #[must_use]
    pub fn has(&self, node: NodeId, generation: GenerationNumber) -> bool {
        self.iter().any(|one| one.node == node && one.has.contains(&generation))
    }

    /// Another host is the next one. Of those before it the one is kept that has what should run.
    pub(crate) fn appoint(&mut self, node: NodeId, epoch: Epoch, target: GenerationNumber) {
        let known = self.iter().find(|one| one.node == node).cloned();
        let others = [self.next.take(), self.before.take()].into_iter().flatten();
        let others = others.filter(|one| one.node != node && !one.has.is_empty());
        self.before = others.max_by_key(|one| one.has.contains(&target));
        let new = || Standby { node, epoch, has: BTreeSet::new(), last_error: None };
        self.next = Some(known.unwrap_or_else(new));
        self.relieve(target);
    }

    /// The vm is placed on this host.
    pub(crate) fn leave(&mut self, node: NodeId) {
        let [next, before] =
            [self.next.take(), self.before.take()].map(|one| one.filter(|one| one.node != node));
        (self.next, self.before) = if next.is_some() { (next, before) } else { (before, None) };
    }

    /// The one before is needed no more once the next one has what should run.
    pub(crate) fn relieve(&mut self, target: GenerationNumber) {
        if self.next.as_ref().is_some_and(|next| next.has.contains(&target)) {
            self.before = None;
        }
    }

    /// The host that was chosen at this placement.
    pub(crate) fn of(&mut self, node: NodeId, epoch: Epoch) -> Option<&mut Standby> {
        let all = self.next.iter_mut().chain(&mut self.before);
        all.into_iter().find(|one| (one.node, one.epoch) == (node, epoch))
    }
}

/// Whether a host has what a vm should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ClosureThere {
    /// It has not said so.
    #[default]
    No,
    /// It is to get it, while the vm runs elsewhere.
    Coming,
    /// It has said so.
    Yes,
}

impl Vm {
    /// What is known of a host that keeps copies for it, or does not.
    #[must_use]
    pub fn closure_at(&self, node: NodeId) -> ClosureThere {
        let next = self.standbys.next.as_ref().filter(|next| next.node == node && next.last_error.is_none());
        if self.standbys.has(node, self.target) {
            ClosureThere::Yes
        } else if next.is_some() && self.run.host().is_some() {
            ClosureThere::Coming
        } else {
            ClosureThere::No
        }
    }
}
