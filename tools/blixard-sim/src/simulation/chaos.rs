//! Selects and injects faults.

use blixard_model::NodeId;

use super::Simulation;
use crate::disk::{Keep, Trouble};
use crate::net::Link;
use crate::profile::Fault;
use crate::shared::Order;
use crate::wall_clocks::ERRORS_MS;

/// The fault after which the full membership must be restored.
pub(super) const MEMBERS: Fault = Fault::Members;

fn is_disk_fault(fault: Fault) -> bool {
    matches!(fault, Fault::PowerCut | Fault::SyncsFail | Fault::Full)
}

impl Simulation {
    /// Injects one random fault.
    pub(super) fn fault(&mut self) {
        let nodes = self.shared.nodes();
        let Some(one) = self.rng.pick(&nodes) else { return };
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != one).collect();
        let Some(other) = self.rng.pick(&others) else { return };
        let Some(fault) = self.draw() else { return };
        // Skip disk faults on a node that is down: its disk must be healthy at the next start.
        if self.restarts.contains_key(&one) && is_disk_fault(fault) {
            return;
        }
        match fault {
            Fault::CutOff => self.split(&[one]),
            Fault::Split => {
                let group: Vec<NodeId> = nodes.iter().copied().filter(|_| self.rng.chance(500)).collect();
                self.split(&group);
            }
            Fault::OneWay => self.link(one, other, "is cut", |link| link.cut = true),
            Fault::Slow => self.link(one, other, "is slow", |link| link.delay = (20, 250)),
            Fault::Lossy => self.link(one, other, "is lossy", |link| link.loses = 150),
            Fault::Heal => {
                self.event("the network is healed");
                self.shared.net.heal();
            }
            Fault::Crash => self.crash_if_up(one),
            Fault::CrashAll => nodes.iter().for_each(|node| self.crash_if_up(*node)),
            Fault::PowerCut => {
                let (writes, keep) = (self.rng.below(60), self.keep());
                self.event(&format!("node {one} will lose power after {writes} writes"));
                self.shared.trouble(one);
                self.shared.disk(one).power_off_after(writes, keep);
            }
            Fault::SyncsFail => self.inject_disk_fault(one, Trouble::SyncsFail(self.keep())),
            Fault::Full => self.inject_disk_fault(one, Trouble::Full),
            Fault::HandOver => {
                self.event(&format!("leadership is transferred to node {one}"));
                for node in &nodes {
                    self.shared.order(*node, Order::HandOver(one));
                }
            }
            Fault::Members => self.change_members(&nodes),
            Fault::Daemon => self.kill_some_daemon(one),
            Fault::Exit => self.exit_one(one),
            Fault::CutAll => nodes.iter().for_each(|&node| self.split(&[node])),
            Fault::Stop => {
                self.event(&format!("the daemon of node {one} is asked to stop"));
                self.shared.stop_signals.send(one);
            }
            Fault::ClockJump => {
                let ahead_ms = self.rng.pick(&ERRORS_MS).unwrap_or_default();
                self.event(&format!("the wall clock of node {one} is {ahead_ms} ms ahead"));
                self.shared.wall_clocks.set(one, ahead_ms);
            }
            Fault::Storm => {
                self.event("a write storm begins");
                self.shared.call_for_storm();
            }
        }
    }

    /// Kills a daemon, preferably on a node with a delayed start, and otherwise on `or`.
    fn kill_some_daemon(&mut self, or: NodeId) {
        let mut late = self.shared.nodes();
        late.retain(|&node| !self.restarts.contains_key(&node) && self.has_delayed_start(node));
        let node = self.rng.pick(&late).unwrap_or(or);
        if !self.restarts.contains_key(&node) {
            self.kill_daemon(node);
        }
    }

    /// Makes the hypervisor of one of the node's VMs exit.
    fn exit_one(&self, node: NodeId) {
        let Some(machine) = self.shared.machine(node) else { return };
        let running = machine.running();
        let which: Vec<usize> = (0..running.len()).collect();
        if let Some(run) = self.rng.pick(&which).and_then(|which| running.get(which)) {
            self.event(&format!("the hypervisor of {} on node {node} exits", run.vm));
            machine.let_exit(&run.vm);
        }
    }

    fn draw(&self) -> Option<Fault> {
        let faults = &self.shared.profile.faults;
        let mut left = self.rng.below(faults.iter().map(|(_, weight)| weight).sum());
        for (fault, weight) in faults {
            if left < *weight {
                return Some(*fault);
            }
            left -= weight;
        }
        None
    }

    fn keep(&self) -> Keep {
        let number = self.rng.number();
        match self.rng.below(6) {
            0 | 1 => Keep::Nothing,
            2 | 3 => Keep::Some(number),
            4 => Keep::Torn(number),
            _ => Keep::All,
        }
    }

    fn crash_if_up(&mut self, node: NodeId) {
        if !self.restarts.contains_key(&node) {
            self.crash(node, self.keep());
        }
    }

    fn inject_disk_fault(&self, node: NodeId, trouble: Trouble) {
        self.event(&format!("disk of node {node}: {trouble:?}"));
        self.shared.trouble(node);
        self.shared.disk(node).trouble(trouble);
    }

    fn link(&self, from: NodeId, to: NodeId, how: &str, change: impl FnOnce(&mut Link)) {
        self.event(&format!("the link from node {from} to node {to} {how}"));
        self.shared.net.change(from, to, change);
    }

    /// Cuts all links between this group and the other nodes.
    fn split(&self, group: &[NodeId]) {
        self.event(&format!("{group:?} are cut off"));
        for from in self.shared.nodes() {
            for to in self.shared.nodes() {
                if group.contains(&from) != group.contains(&to) {
                    self.shared.net.change(from, to, |link| link.cut = true);
                }
            }
        }
    }

    fn change_members(&self, nodes: &[NodeId]) {
        let mut wanted: Vec<NodeId> = nodes.to_vec();
        while wanted.len() > 3 && self.rng.chance(600) {
            let gone = usize::try_from(self.rng.below(wanted.len() as u64)).unwrap_or(0);
            wanted.remove(gone);
        }
        self.event(&format!("the membership is changed to {wanted:?}"));
        for node in nodes {
            self.shared.order(*node, Order::Members(wanted.iter().copied().collect()));
        }
    }

    pub(super) fn heal_all(&mut self) {
        self.event("all faults are healed");
        self.shared.net.heal();
        for id in self.shared.nodes() {
            self.shared.wall_clocks.set(id, 0);
            let disk = self.shared.disk(id);
            if self.shared.troubled(id) && disk.is_on() {
                // A restart clears a disk fault or a scheduled power loss.
                self.crash_if_up(id);
            }
        }
    }
}
