//! `apply`: the only place where the cluster state changes.
//!
//! Every invariant of the state is checked here, because proposers can race and only the log decides who was first.
//! Time comes from the command, and there is no randomness. The principal is recorded with a change, and decides only
//! whether it is permitted. A rejected command changes nothing, except that its outcome is stored for
//! deduplication.

use blixard_model::{LogPosition, Revision};

use crate::model::command::{Command, Envelope, Outcome};
use crate::model::rejection::Rejection;
use crate::model::{ClusterState, Event, EventKind, Feature, Principal, Subject};
use crate::time::UnixMillis;
use crate::vm::apply::report::Reporter;

/// The log position and time of the command being applied, and who requested it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ApplyContext {
    pub(crate) revision: Revision,
    pub(crate) term: u64,
    pub(crate) at: UnixMillis,
    pub(crate) by: Option<Principal>,
}

impl ClusterState {
    /// Applies one committed command.
    ///
    /// A repeated request ID returns the outcome of its first application.
    /// Fails, without changing the state, if an invariant forbids the change.
    pub fn apply(&mut self, envelope: &Envelope, position: LogPosition) -> Result<Outcome, Rejection> {
        self.applied = position;
        self.requests.advance(position.term, envelope.at);
        if let Some(outcome) = self.requests.outcome(envelope.request) {
            return outcome.clone();
        }
        if self.requests.is_full(envelope.command.caller()) {
            // This rejection is not stored in the request deduplication table, so a retry of the request can succeed.
            return Err(Rejection::TooManyCalls);
        }
        let revision = position.revision();
        let term = position.term;
        let context = ApplyContext { revision, term, at: envelope.at, by: envelope.by };
        let version_before = self.machine_version;
        let outcome = self.change(&envelope.command, context);
        if outcome.is_ok() {
            self.migrate_from(version_before, context);
            self.settle(context);
        }
        self.unsettled.clear();
        self.vms.update_index();
        self.requests.remember(envelope.request, outcome.clone());
        outcome
    }

    /// Takes the steps that a change has made due, so that none waits for the next command.
    fn settle(&mut self, context: ApplyContext) {
        self.settle_operations(context);
        // A rename that still waits may have cancelled an operation or stopped a VM, so operations always follow.
        while self.settle_names(context) | (self.has(Feature::Handovers) && self.settle_operations(context)) {
        }
        self.settle_secrets(context);
        if self.settle_surges(context) {
            self.settle_operations(context);
        }
        self.settle_settings(context);
    }

    /// The context of the latest command, for the changes to a copy of the state that no command makes.
    pub(crate) fn latest_context(&self, at: UnixMillis) -> ApplyContext {
        ApplyContext { revision: self.applied.revision(), term: self.applied.term, at, by: None }
    }

    #[cfg(test)]
    pub(crate) fn is_settled(&self, at: UnixMillis) -> bool {
        let mut again = self.clone();
        again.unsettled = self.vms.keys().cloned().collect();
        again.settle(self.latest_context(at));
        again.vms.update_index();
        again == *self
    }

    fn change(&mut self, command: &Command, context: ApplyContext) -> Result<Outcome, Rejection> {
        if self.identity.is_none() && !matches!(command, Command::InitCluster { .. }) {
            return Err(Rejection::NotInitialised);
        }
        match command {
            Command::InitCluster { cluster, machine_version } => {
                self.init_cluster(*cluster, *machine_version, context)
            }
            Command::RegisterNode { node, name, roles } => self.register_node(*node, name, roles, context),
            Command::OpenSession { node, daemon, boot, facts } => {
                self.open_session(*node, *daemon, boot, facts, context)
            }
            Command::SetNodeKey { node, key } => self.set_node_key(*node, *key, context),
            Command::Deploy(deploy) => match &deploy.rollout.gitops {
                Some(round) => self.deploy_commit(deploy, round, context),
                None => self.deploy(deploy, context),
            },
            Command::Place { vm, node, epoch } => self.place(vm, *node, *epoch, context),
            Command::Report { node, daemon, sequence, vm, epoch, report } => {
                let reporter = Reporter { node: *node, daemon: *daemon, sequence: *sequence };
                self.report(reporter, vm, *epoch, report, context)
            }
            Command::SetDesired { vm, desired } => self.set_desired(vm, *desired, context),
            Command::KillVm { vm } => self.kill_vm(vm, context),
            Command::RestartVm { vm } => self.restart_vm(vm, context),
            Command::MoveVm { vm, epoch } => self.move_vm(vm, *epoch, context),
            Command::DeleteVm { vm, files, source, base_revision } => {
                self.check_source(vm, source.as_ref())?;
                self.check_seen(vm, *base_revision)?;
                self.delete_vm(vm, *files, context)
            }
            Command::ForgetGenerations { keep } => Ok(self.forget_generations(*keep, context)),
            Command::CacheEvaluation(remember) => Ok(self.remember_evaluation(remember, context)),
            Command::StaleEvaluation { stale, is_resolved } => {
                Ok(self.record_stale_evaluation(stale, *is_resolved, context))
            }
            Command::Volume(command) => self.change_volume(command, context),
            Command::Placement(command) => self.change_placement(command, context),
            Command::Fence(command) => self.fence(command, context),
            Command::Membership(command) => self.change_membership(command, context),
            Command::Network(command) => self.change_network(command, context),
            Command::Secret(command) => self.change_secret(command, context),
            Command::Access(command) => self.change_access(command, context),
            Command::Task(command) => self.change_task(command, context),
            Command::Rollout(command) => self.change_rollout(command, context),
            Command::Data(command) => self.change_data(command, context),
            Command::Ingress(command) => self.change_ingress(command, context),
            Command::Automation(command) => self.change_automation(command, context),
            Command::Rehearse(deploy) => self.rehearse(deploy, context),
            Command::AnnounceVersion { node, newest } => self.announce_version(*node, *newest, context),
            // Each server compares the hash of its state outside `apply`, so this command changes nothing here.
            Command::CheckDigest { .. } => Ok(Outcome::Unchanged),
        }
    }

    pub(crate) fn note(&mut self, context: ApplyContext, kind: EventKind) {
        if let Subject::Vm(vm) = kind.subject() {
            self.unsettled.insert(vm.clone());
        }
        let event = Event { revision: context.revision, at: context.at, by: context.by, kind };
        if let Some(forgotten) = self.events.push(event) {
            self.events_forgotten = forgotten.revision;
            if self.has(Feature::EventHistory) && !forgotten.kind.is_routine() {
                self.older_events.push(forgotten);
            }
        }
    }
}

impl ApplyContext {
    pub(crate) const fn changed(self) -> Outcome {
        Outcome::Changed { revision: self.revision }
    }
}

#[cfg(test)]
pub(crate) mod tests;
