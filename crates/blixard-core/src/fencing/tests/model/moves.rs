//! Models moves: the operator's requests, and both hosts' parts. The VMs have no volumes, so only memory is sent.

use blixard_model::{Epoch, OperationId, VmId};

use super::Flaw;
use super::cluster::{MACHINES, Model, SECOND, VMS, node_id, node_index};
use super::event::Message;
use super::machine::Guest;
use crate::data::state::OperationPhase;
use crate::fencing::assignment::AssignmentSet;
use crate::fencing::assignment::data::{Step, Transfer};
use crate::fixture::{copied, equal_closure, vm};
use crate::model::command::{Command, DataCommand, DataReport, MoveRequest, OperationRequest, PhaseStatus};

impl Model {
    /// Requests a move to this machine, and may cancel it at about the time of its commit.
    pub(super) fn order_move(&mut self, node: usize) {
        let name = VMS[self.rng.pick(VMS.len())];
        let live = self.rng.one_in(5).then_some(false);
        let request = OperationRequest::Move(MoveRequest { to: node_id(node), live, is_drain: false });
        let server = self.rng.pick(MACHINES);
        self.propose_at(self.now, server, Command::Data(DataCommand::Begin { vm: vm(name), request }));
    }

    pub(super) fn work_on_moves(&mut self, node: usize, held: &AssignmentSet) {
        for (vm, copy) in held.copies.iter().filter(|(_, copy)| copy.lacks.is_some()) {
            self.report(node, vm.clone(), copy.epoch, copied(1, None));
        }
        for (vm, process) in self.machines[node].processes.clone() {
            let ordered = held.data.operations.get(&vm).map(|order| order.key.operation);
            if matches!(process.guest, Guest::Sealed(operation) if ordered != Some(operation)) {
                self.note("resumed");
                self.resume(node, &vm, process.epoch);
            }
        }
        for (vm, order) in &held.data.operations {
            match &order.step {
                Some(Step::Reserve) => self.report_done(node, order.key.operation, OperationPhase::Preparing),
                Some(Step::DigestClosure(_)) => {
                    self.report_done(node, order.key.operation, OperationPhase::Comparing);
                }
                Some(Step::Transfer(part)) => self.transfer(node, vm, order.key.operation, part),
                _ => {}
            }
        }
    }

    /// Repeats every report, because any of them may be lost.
    fn transfer(&mut self, node: usize, vm: &VmId, operation: OperationId, part: &Transfer) {
        let process = self.machines[node].processes.get(vm).filter(|run| Some(run.epoch) == part.epoch);
        let Some(process) = process.copied() else { return };
        for phase in [OperationPhase::Copying, OperationPhase::Verifying] {
            self.report_done(node, operation, phase);
        }
        if process.guest == Guest::Sealed(operation) {
            return self.report_done(node, operation, OperationPhase::Migrating);
        }
        let target = node_index(part.peer);
        let waiting = self.machines[target].processes.get(vm).filter(|run| run.guest == Guest::Reserved);
        let Some(&waiting) = waiting else { return };
        if process.guest != Guest::Executes {
            return;
        }
        self.machines[node].processes.get_mut(vm).unwrap().guest = Guest::Sealed(operation);
        if self.flaw == Some(Flaw::ReservedEpochExecutes) {
            self.resume(target, vm, waiting.epoch);
        }
        if self.rng.one_in(3) {
            let when = self.now + self.rng.below(SECOND);
            self.propose_at(when, node, Command::Data(DataCommand::Cancel { operation, failure: None }));
        }
    }

    fn report_done(&mut self, node: usize, operation: OperationId, phase: OperationPhase) {
        let report = DataReport::Phase { operation, phase, status: PhaseStatus::Done(equal_closure()) };
        let daemon = self.agent(node).id;
        let server = self.agent(node).server;
        let envelope =
            self.envelope(Command::Data(DataCommand::Report { node: node_id(node), daemon, report }));
        self.send(node, server, Message::Propose(envelope.into()));
    }

    /// Lets the paused guest of this epoch execute.
    pub(super) fn resume(&mut self, node: usize, vm: &VmId, epoch: Epoch) {
        if let Some(process) = self.machines[node].processes.get_mut(vm).filter(|run| run.epoch == epoch) {
            process.guest = Guest::Executes;
            self.log_trace(|| format!("{vm} resumes on {} at {epoch}", node + 1));
            self.check(vm);
        }
    }
}
