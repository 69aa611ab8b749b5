//! Operations from their request to their end, with the reports of a host.

mod abandoned_volume;
mod automatic_trial;
mod growth;
mod handover;
mod identity;
mod model;
mod moves;
mod rbd;
mod rehearsal;
mod restore;
mod schedule;
mod shares;
mod stuck;
mod trial;
mod undo;
mod upkeep;
mod volume;
mod volume_safety;

use std::assert_matches;

use blixard_model::definition::{Hypervisor, VolumeKind};
use blixard_model::{Definition, NodeId, OperationId};

use crate::apply::tests::{deploy_of, host_failure, no_answer};
use crate::data::state::{CopyProgress, Operation, OperationPhase, OperationResult};
use crate::fencing::assignment::data::{DataOrders, Step};
use crate::fencing::assignment::{Index, assignments_of};
use crate::fixture::{
    Cluster, daemon, definition, deploy, desired, discard, facts, lost, place, policy, report, restart,
    running, session, spec, starting, vm, volume,
};
use crate::model::command::{
    Command, DataCommand, DataReport, OperationRequest, Outcome, PhaseResult, PhaseStatus, SecretCommand,
};
use crate::model::{Desired, HealthStatus, NodeFacts, VmReport};
use crate::problems::Kind;
use crate::scheduler;

fn database() -> Definition {
    Definition {
        disks: vec![volume("data", 100, VolumeKind::Local), volume("log", 20, VolumeKind::Local)],
        ..spec(64)
    }
}

fn begin(request: OperationRequest) -> Command {
    Command::Data(DataCommand::Begin { vm: vm("db"), request })
}

fn snapshot(name: &str) -> Command {
    begin(OperationRequest::Snapshot { name: Some(name.parse().unwrap()) })
}

fn cancel(operation: u64) -> Command {
    Command::Data(DataCommand::Cancel { operation: OperationId(operation), failure: None })
}

fn back_up() -> Command {
    begin(OperationRequest::Backup { repository: "offsite".parse().unwrap(), initializes: false })
}

/// A report from a host's first daemon.
fn data_report(node: u64, report: DataReport) -> Command {
    Command::Data(DataCommand::Report { node: NodeId(node), daemon: daemon(node, 1), report })
}

/// A host's report about the current phase of an operation.
fn report_on(node: u64, operation: &Operation, status: PhaseStatus) -> Command {
    data_report(node, DataReport::Phase { operation: operation.id, phase: operation.phase, status })
}

fn done() -> PhaseStatus {
    PhaseStatus::Done(PhaseResult::default())
}

/// `db` with this spec, healthy on the first of these hosts.
fn booted(hosts: &[(u64, u64)], spec: Definition) -> Cluster {
    let mut cluster = Cluster::with_hosts(hosts);
    cluster.deploy("db", "one", spec);
    cluster.boot("db", 1, HealthStatus::Healthy);
    cluster
}

/// Two hosts, and `db`, which is healthy on the first.
fn cluster() -> Cluster {
    booted(&[(1, 1024), (2, 1024)], database())
}

impl Cluster {
    /// Places a VM, and reports that its target generation runs.
    fn boot(&mut self, name: &str, node: u64, health: HealthStatus) {
        let epoch = self.vm(name).last_epoch.next().0;
        let generation = self.vm(name).target.0;
        self.ok(place(name, node, epoch));
        self.ok(report(node, name, epoch, starting(generation)));
        self.ok(report(node, name, epoch, running(generation, health)));
    }

    fn halt(&mut self, name: &str) {
        let node = self.vm(name).run.host().unwrap().0;
        let epoch = self.vm(name).current_epoch().0;
        self.ok(report(node, name, epoch, VmReport::Stopped));
    }

    fn operation(&self) -> &Operation {
        &self.state.data.operations[&vm("db")]
    }

    fn phase_report(&self, status: PhaseStatus) -> Command {
        report_on(self.operation().node.unwrap().0, self.operation(), status)
    }

    #[track_caller]
    fn finish(&mut self, phase: OperationPhase) {
        assert_eq!(self.operation().phase, phase);
        self.ok(self.phase_report(done()));
    }

    /// Completes an operation whose VM needs no stop between these phases.
    #[track_caller]
    fn copy_and_install(&mut self) {
        self.finish(OperationPhase::Copying);
        self.finish(OperationPhase::Installing);
    }

    fn take_snapshot(&mut self, name: &str) {
        self.ok(snapshot(name));
        self.copy_and_install();
    }

    /// An operator stops `db`, and its host reports that.
    fn stop_db(&mut self) {
        self.ok(desired("db", Desired::Stopped));
        self.halt("db");
    }

    #[track_caller]
    fn result(&self) -> OperationResult {
        assert_eq!(self.state.data.operations, [].into());
        self.state.data.ended.back().unwrap().end.clone().unwrap().result
    }

    fn orders(&self, node: u64) -> DataOrders {
        *assignments_of(&self.state, NodeId(node)).data
    }

    fn snapshots(&self) -> Vec<String> {
        let kept = self.state.data.snapshots.values().flatten().filter(|(_, snapshot)| !snapshot.deleting);
        kept.map(|(name, _)| name.to_string()).collect()
    }

    fn waiting(&self, name: &str) -> Option<String> {
        scheduler::plan(&self.state, self.at).waiting.get(&vm(name)).map(ToString::to_string)
    }

    #[track_caller]
    fn refuses(&mut self, command: Command, words: &str) {
        let text = self.apply(command).unwrap_err().to_string();
        assert!(text.contains(words), "{text}");
    }

    /// Declares the repository `offsite`, and sets its secret.
    fn add_repository(&mut self) {
        self.ok(policy(
            r#"{"backupRepositories":{"default":{"offsite":{"url":"/srv/b","secret":"restic"}}}}"#,
        ));
        self.ok(Command::Secret(SecretCommand::AdoptKey { fingerprint: blixard_model::Sha256Hash([1; 32]) }));
        self.ok(Command::Secret(SecretCommand::Set {
            id: "restic".parse().unwrap(),
            ciphertext: "x".to_owned(),
        }));
    }

    /// Deploys `db` with the JSON of its `Protection`.
    fn deploy_protected(&mut self, runner: &str, protection: &str) {
        let mut command = deploy_of(vec![definition("db", runner, database())]);
        command.rollout.protection.insert(vm("db"), serde_json::from_str(protection).unwrap());
        self.ok(Command::Deploy(command));
    }
}

#[test]
fn snapshot_of_a_running_vm_counts_against_its_host() {
    let mut cluster = cluster();
    assert_matches!(cluster.ok(snapshot("a")), Outcome::Begun { operation: OperationId(1), .. });
    let attached = ["data", "log"].map(|name| name.parse().unwrap()).into();
    assert_eq!(cluster.orders(1).operations[&vm("db")].step, Some(Step::Capture { attached }));
    assert!(cluster.orders(2).is_empty());
    assert_eq!(cluster.state.usage(NodeId(1)).disk_mib, 240);
    cluster.refuses(snapshot("b"), "in progress: snapshot 1");
    cluster.finish(OperationPhase::Copying);
    cluster.refuses(cancel(1), "is committed");
    cluster.finish(OperationPhase::Installing);
    assert_eq!(cluster.result(), OperationResult::Succeeded);
    assert_eq!(cluster.state.usage_by_host()[&NodeId(1)].disk_mib, 240);
    assert!(cluster.vm("db").should_keep_placement());
    cluster.refuses(snapshot("a"), "already has a snapshot a");
}

#[test]
fn stop_restart_deployment_deletion_and_lost_host_end_a_copy() {
    for (command, reason) in [
        (desired("db", Desired::Stopped), "the VM was stopped"),
        (restart("db"), "the VM is being restarted"),
        (deploy(vec![definition("db", "two", database())]), "a deployment changed the VM"),
        (discard("db"), "the VM was deleted"),
        (lost(1), "its host n1 is lost"),
        (cancel(1), "a user cancelled it"),
    ] {
        let mut cluster = cluster();
        cluster.ok(snapshot("a"));
        let late = cluster.phase_report(done());
        cluster.ok(command);
        assert_eq!(cluster.result().reason(), Some(reason));
        cluster.refuses(late, "outdated");
        assert!(cluster.snapshots().is_empty() && cluster.orders(1).is_empty());
    }
}

#[test]
fn stopped_vm_starts_only_after_its_copy() {
    let mut cluster = cluster();
    cluster.ok(desired("db", Desired::Stopped));
    cluster.refuses(snapshot("a"), "starting or stopping");
    cluster.halt("db");
    cluster.ok(snapshot("a"));
    cluster.ok(desired("db", Desired::Running));
    assert_eq!(cluster.waiting("db").unwrap(), "waiting for snapshot 1");
    cluster.refuses(place("db", 1, 2), "in progress");
    cluster.finish(OperationPhase::Copying);
    cluster.ok(place("db", 1, 2));
}

#[test]
fn guest_that_cannot_be_paused_is_copied_only_while_stopped() {
    let mut cluster = Cluster::with_hosts(&[(1, 1024)]);
    cluster.deploy("db", "one", Definition { hypervisor: Hypervisor::Crosvm, ..database() });
    cluster.refuses(snapshot("a"), "no local or RBD volume with data");
    cluster.boot("db", 1, HealthStatus::Healthy);
    cluster.refuses(snapshot("a"), "it uses crosvm");
    cluster.stop_db();
    cluster.take_snapshot("a");
}

#[test]
fn running_firecracker_is_copied_only_by_an_upgraded_host() {
    let mut cluster = booted(&[(1, 1024)], Definition { hypervisor: Hypervisor::Firecracker, ..database() });
    let mut released = cluster.clone();
    let machine_version = crate::cluster::state::version::StateMachineVersion(11);
    released.ok(session(1, 1, NodeFacts { machine_version, ..facts(1024) }));
    released.refuses(snapshot("a"), "it uses firecracker");
    cluster.take_snapshot("a");
}

#[test]
fn quota_and_disk_limit_snapshots_but_allow_one_restore() {
    let mut cluster = cluster();
    cluster.take_snapshot("a");
    let mut small = cluster.clone();
    small.ok(session(1, 1, NodeFacts { disk_mib: Some(300), ..facts(1024) }));
    small.refuses(snapshot("b"), "n1 has 60 MiB of disk space left");
    cluster.ok(policy(r#"{"tenants":{"default":{"quota":{"diskMib":240}}}}"#));
    cluster.refuses(snapshot("b"), "quota");
    cluster.restore("a");
    cluster.refuses(restore::request("a"), "quota");
}

#[test]
fn operation_continues_under_a_new_daemon_only() {
    let mut cluster = cluster();
    cluster.ok(snapshot("a"));
    let orders = cluster.orders(1);
    let events = cluster.state.events.clone();
    let progress = CopyProgress { done_bytes: 5, ..CopyProgress::default() };
    cluster.ok(cluster.phase_report(PhaseStatus::Running(progress)));
    assert_eq!((cluster.operation().progress.done_bytes, &cluster.state.events), (5, &events));
    cluster.ok(session(1, 2, facts(1024)));
    assert_eq!(cluster.orders(1), orders);
    cluster.refuses(cluster.phase_report(done()), "another daemon");
    let json = serde_json::to_string(&cluster.state).unwrap();
    assert_eq!(serde_json::from_str::<crate::model::ClusterState>(&json).unwrap(), cluster.state);
}

#[test]
fn snapshots_are_deleted_with_the_volumes_of_their_vm() {
    let mut cluster = cluster();
    let mut index = Index::of(&cluster.state);
    cluster.take_snapshot("a");
    cluster.ok(discard("db"));
    cluster.halt("db");
    cluster.ok(report(1, "db", 1, VmReport::FilesGone));
    index.follow(&cluster.state);
    let (id, snapshot) =
        index.assignments(&cluster.state, NodeId(1)).data.deleted_snapshots.pop_first().unwrap();
    let report = DataReport::SnapshotGone { vm: id, snapshot };
    cluster.refuses(data_report(2, report.clone()), "outdated");
    cluster.ok(data_report(1, report));
    assert!(cluster.state.data.snapshots.is_empty());
}

#[test]
fn committed_operation_is_a_problem_while_it_fails() {
    let mut cluster = cluster();
    cluster.ok(snapshot("a"));
    cluster.finish(OperationPhase::Copying);
    cluster.ok(cluster.phase_report(PhaseStatus::Failed("full".into())));
    cluster.clears(Kind::Operation, "cannot finish snapshot 1: full", cluster.phase_report(done()));
}
