//! Each kind of problem appears, reaches notifications, has an entry in the manual, and clears.

use blixard_model::definition::{VmKind, VolumeKind};
use blixard_model::{Definition, NodeId};

use super::*;
use crate::access::state::Grants;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::*;
use crate::gitops::state::Obstacle;
use crate::model::command::{
    AutomationCommand, Command, DataCommand, FenceCommand, GitopsControl, GitopsReport, GitopsRound,
    RolloutCommand,
};
use crate::model::{
    CRASH_LOOP_MS, Desired, HealthStatus, NodeFacts, RemovedNode, Role, StaleEvaluation, VmReport,
};

impl Cluster {
    fn found(&self, kind: Kind, observed: &Observation, measured: &Measurements) -> Vec<notify::Problem> {
        let waiting = crate::scheduler::plan(&self.state, self.at).waiting;
        let view =
            ClusterView { state: &self.state, grants: &Grants::admin(), observed, waiting, now: self.at };
        let manual = include_str!("../../../../docs/manual/troubleshooting.md");
        assert!(manual.contains(&format!("| `{}` |", kind.name())), "undocumented: {kind:?}");
        let findings = derive(&view, measured).findings().into_iter();
        findings.filter(|(topic, _)| topic.kind == kind).filter_map(|(_, problem)| problem).collect()
    }

    pub(crate) fn observed(
        &self,
        kind: Kind,
        observed: &Observation,
        measured: &Measurements,
    ) -> Vec<String> {
        self.found(kind, observed, measured).into_iter().map(|problem| problem.summary).collect()
    }

    /// The commands that the problems suggest.
    pub(crate) fn hints(&self, kind: Kind) -> Vec<String> {
        let found = self.found(kind, &Observation::default(), &[].into());
        found.into_iter().map(|problem| problem.command).collect()
    }

    /// The sentences that a receiver gets.
    pub(crate) fn problems(&self, kind: Kind) -> Vec<String> {
        self.observed(kind, &Observation::default(), &[].into())
    }

    /// Checks that the problem is open, and that the command ends it.
    #[track_caller]
    pub(crate) fn clears(&mut self, kind: Kind, words: &str, remedy: Command) {
        assert!(self.problems(kind).concat().contains(words), "{:?}", self.problems(kind));
        self.ok(remedy);
        assert_eq!(self.problems(kind), [""; 0]);
    }
}

fn healthy() -> Command {
    report(1, "web", 1, running(1, HealthStatus::Healthy))
}

fn update(runner: &str) -> Command {
    deploy(vec![definition("web", runner, spec(100))])
}

fn serving(spec: Definition) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("web", 1, spec);
    cluster.ok(Command::Rollout(RolloutCommand::Advance));
    cluster
}

fn cluster() -> Cluster {
    serving(Definition { disks: vec![volume("data", 10, VolumeKind::Local)], ..spec(100) })
}

#[test]
fn observed_problems_last_as_long_as_their_observation() {
    let cluster = cluster();
    let mut observed = Observation {
        leader: Some(NodeId(1)),
        silent: [NodeId(2)].into(),
        unreplicated: [NodeId(1), NodeId(2)].into(),
        failing_duties: [("gitops".to_owned(), "no builder".to_owned())].into(),
        ..Observation::default()
    };
    let full = |name: &str| vec![Space { name: name.to_owned(), size_bytes: 100, ..Space::default() }];
    let measurement = NodeMeasurement {
        disks: full("/nix"),
        volumes: full("default/web:data"),
        network_problems: vec!["no route".to_owned()],
        ..NodeMeasurement::default()
    };
    let measured = [(NodeId(1), measurement)].into();
    for (kind, expected) in [
        (Kind::Quorum, "no quorum"),
        (
            Kind::Duty,
            "the leader's duty gitops keeps failing: no builder; see `journalctl -u blixardd` on node n1",
        ),
        (Kind::Node, "node n2 does not respond"),
        (Kind::Replication, "node n1 runs, but receives no log: the leader cannot reach it"),
        (Kind::Disk, "node n1 has only 0 MiB free in /nix"),
        (Kind::Network, "node n1 has a network problem: no route"),
        (Kind::Volume, "VM default/web has only 0 MiB free on volume data"),
    ] {
        observed.stale = (kind == Kind::Quorum).then(|| "no quorum".to_owned());
        assert_eq!(cluster.observed(kind, &observed, &measured), [expected]);
        assert_eq!(cluster.problems(kind), [""; 0]);
    }
}

#[test]
fn outage_names_the_stopped_vms_and_the_recovery() {
    let cluster = cluster();
    let observed = Observation {
        stale: Some("no quorum".to_owned()),
        voters: vec![NodeId(2)],
        silent: [NodeId(2)].into(),
        ..Observation::default()
    };
    let [quorum] = cluster.found(Kind::Quorum, &observed, &[].into()).try_into().unwrap();
    assert!(quorum.summary.contains("start n2"), "{quorum:?}");
    assert_eq!(quorum.command, "systemctl stop blixardd && blixardd recover --node-off n2");
    let running = |vms: &[&str]| {
        let running = Some(vms.iter().map(|name| vm(name)).collect());
        [(NodeId(1), NodeMeasurement { running, ..NodeMeasurement::default() })].into()
    };
    assert!(cluster.observed(Kind::Vm, &observed, &running(&[])).concat().contains("has stopped on n1"));
    assert_eq!(cluster.observed(Kind::Vm, &observed, &running(&["web"])), [""; 0]);
}

#[test]
fn old_server_is_called_idle_only_if_it_says_so() {
    let mut cluster = cluster();
    let removed = RemovedNode { node: NodeId(3), name: "n3".parse().unwrap(), at: cluster.at };
    cluster.state.registry.removed.extend([removed]);
    for (is_replaced, words) in [(true, "runs no VM"), (false, "may run the same VMs")] {
        let old_servers = [("n3".parse().unwrap(), is_replaced)].into();
        let observed = Observation { old_servers, ..Observation::default() };
        assert!(cluster.observed(Kind::Node, &observed, &[].into()).concat().contains(words));
    }
}

#[test]
fn clocks_that_differ_are_a_problem() {
    let cluster = cluster();
    let problems = |offsets: [i64; 2]| {
        let node =
            |ahead_ms| NodeMeasurement { clock_ahead_ms: Some(ahead_ms), ..NodeMeasurement::default() };
        let measured = (1..).map(NodeId).zip(offsets.map(node)).collect();
        cluster.observed(Kind::Clock, &Observation::default(), &measured)
    };
    assert_eq!(problems([-3000, 2000]), [""; 0]);
    assert_eq!(
        problems([0, 90_000]),
        ["node n1 has a clock that is 90 seconds behind that of n2; check the time service on both"]
    );
}

#[test]
fn host_that_is_too_old_is_a_problem_until_its_upgrade() {
    let mut cluster = cluster();
    cluster.ok(session(1, 2, NodeFacts { machine_version: StateMachineVersion::V11, ..facts(1024) }));
    let upgrade = session(1, 3, facts(1024));
    cluster.clears(Kind::Node, "deployments are refused; Blixard is too old on n1", upgrade);
}

#[test]
fn server_that_is_too_old_stops_backups_until_its_upgrade() {
    let mut cluster = cluster();
    cluster.state.machine_version = StateMachineVersion::V11;
    cluster.state.nodes.get_mut(&NodeId(1)).unwrap().roles.insert(Role::Server);
    let upgrade = Command::AnnounceVersion { node: NodeId(1), newest: StateMachineVersion::V12 };
    cluster.clears(Kind::Node, "runs no schedule, backup", upgrade);
}

#[test]
fn killed_guest_is_a_problem_until_a_clean_stop() {
    let mut cluster = cluster();
    cluster.ok(desired("web", Desired::Stopped));
    cluster.ok(report(1, "web", 1, failed(0, &crate::vm::state::exit::kill_report("timeout"))));
    cluster.ok(desired("web", Desired::Running));
    cluster.start_on("web", 1, 2);
    cluster.ok(desired("web", Desired::Stopped));
    let stopped = report(1, "web", 2, VmReport::Stopped);
    cluster.clears(Kind::Data, "it was killed without a clean shutdown: timeout", stopped);
}

#[test]
fn vm_is_a_problem_while_unhealthy_or_stranded() {
    let mut cluster = cluster();
    cluster.ok(report(1, "web", 1, running(1, HealthStatus::Unhealthy { reason: "slow".into() })));
    cluster.clears(Kind::Vm, "VM default/web is unhealthy: slow", healthy());
    cluster.ok(lost(1));
    cluster.clears(Kind::StrandedVms, "1 VM of node n1", back(1));
}

#[test]
fn fourth_exit_is_a_crash_loop_until_it_ages_or_is_replaced() {
    let mut cluster = cluster();
    for _ in 0..4 {
        assert_eq!(cluster.problems(Kind::CrashLoop), [""; 0]);
        cluster.ok(report(1, "web", 1, running(1, HealthStatus::Pending)));
        cluster.ok(healthy());
    }
    cluster.clone().clears(Kind::CrashLoop, "keeps crashing", update("b"));
    cluster.at.0 += CRASH_LOOP_MS;
    assert_eq!(cluster.problems(Kind::CrashLoop), [""; 0]);
}

#[test]
fn failed_task_is_one_problem() {
    let mut cluster = serving(Definition { kind: VmKind::Task, ..spec(100) });
    for epoch in 1..10 {
        cluster.ok(report(1, "web", epoch, failed(1, "exited")));
        if !cluster.problems(Kind::Task).is_empty() {
            break;
        }
        cluster.ok(place("web", 1, epoch + 1));
    }
    assert_eq!(cluster.problems(Kind::Vm), [""; 0]);
    cluster.clears(Kind::Task, "task default/web has failed in run 1: exited", delete("web"));
}

#[test]
fn own_backup_is_a_problem_when_overdue_failed_or_not_pruned() {
    let mut cluster = cluster();
    cluster.ok(policy(r#"{"backup": {"repository": {"url": "/srv/backups", "secret": "own"}}}"#));
    cluster.at.0 += 2 * FAILURE_SHOWN_MS;
    let ended = |result| Command::Data(DataCommand::EndClusterBackup(result));
    cluster.clears(Kind::ClusterBackup, "is overdue", ended(Ok(cluster.at)));
    cluster.ok(ended(Err("no space".to_owned())));
    cluster.clears(Kind::ClusterBackup, "has failed: no space", ended(Ok(cluster.at)));
    let pruned = |error| Command::Data(DataCommand::EndClusterRetention(error));
    cluster.ok(pruned(Some("denied".to_owned())));
    cluster.clears(Kind::Retention, "failing retention: denied", pruned(None));
}

#[test]
fn repository_is_a_problem_while_unreachable_refused_or_paused() {
    let mut cluster = cluster();
    cluster.ok(policy(r#"{"gitops": {"infra": {"url": "https://a.test/infra", "user": "admin"}}}"#));
    let (name, tracker) = cluster.state.gitops.clone().pop_first().unwrap();
    let checked = |obstacle| {
        Command::Automation(AutomationCommand::Report {
            round: GitopsRound { name: name.clone(), round: tracker.round },
            report: GitopsReport::Checked { serves: 0, obstacle },
        })
    };
    for (kind, commit) in [(Kind::Repository, None), (Kind::Commit, "a".repeat(40).try_into().ok())] {
        cluster.ok(checked(Some(Obstacle { commit, reason: "no".to_owned(), hint: String::new() })));
        cluster.clears(kind, "repository infra: no", checked(None));
    }
    let control = |control| Command::Automation(AutomationCommand::Control { name: name.clone(), control });
    cluster.ok(control(GitopsControl::Pause));
    cluster.clears(Kind::RepositoryPaused, "paused", control(GitopsControl::Resume));
}

#[test]
fn receiver_is_a_problem_until_a_delivery() {
    let mut cluster = cluster();
    cluster.ok(policy(r#"{"notifications": {"ops": {"urlSecret": "hook"}}}"#));
    let status = |error| {
        Command::Automation(AutomationCommand::DeliveryStatus {
            name: "ops".parse().unwrap(),
            error,
            heartbeat_error: None,
        })
    };
    cluster.ok(status(Some("refused".to_owned())));
    cluster.clears(Kind::Receiver, "to ops: refused", status(None));
}

#[test]
fn outdated_evaluation_is_a_problem_until_resolved() {
    let mut cluster = cluster();
    let stale =
        StaleEvaluation { source: cluster.vm("web").source.clone(), name: "web".to_owned(), at: cluster.at };
    let evaluated = |is_resolved| Command::StaleEvaluation { stale: stale.clone(), is_resolved };
    cluster.ok(evaluated(false));
    cluster.clears(Kind::Evaluation, "outdated evaluation of web", evaluated(true));
}

#[test]
fn domain_needs_a_proxy_and_a_certificate() {
    let mut cluster = cluster();
    cluster.ok(policy(r#"{"ingress": {"acme": {"email": "a@b.test", "acceptTerms": true}}}"#));
    let routes = serde_json::from_str(r#"{"http": {"domains": ["*.a.test"]}}"#).unwrap();
    cluster.state.ingress.routes.insert(vm("web"), routes);
    cluster.clears(Kind::Certificate, "needs a DNS challenge", policy("{}"));
    cluster.clears(Kind::Ingress, "no host serves the domains", update("b"));
}

#[test]
fn failed_deployment_is_a_problem_until_the_next() {
    let mut cluster = serving(spec(100));
    cluster.deploy("web", "b", spec(100));
    cluster.ok(report(1, "web", 1, running(2, HealthStatus::Unhealthy { reason: "slow".into() })));
    cluster.ok(Command::Rollout(RolloutCommand::Advance));
    assert!(cluster.problems(Kind::Rollout).concat().contains("2 is being reverted"));
    cluster.ok(healthy());
    cluster.ok(Command::Rollout(RolloutCommand::Advance));
    assert_eq!(cluster.problems(Kind::Rollout), [""; 0]);
    cluster.clears(Kind::Deployment, "was reverted", update("c"));
}

#[test]
fn paused_failover_is_a_problem() {
    let mut cluster = cluster();
    cluster.ok(Command::Fence(FenceCommand::PauseFailover { server: None }));
    let resume = Command::Fence(FenceCommand::ResumeFailover { server: None });
    cluster.clears(Kind::Failover, "by an operator", resume);
}

#[test]
fn equal_mac_addresses_are_a_problem_once_they_are_on_bridges() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for (name, node) in [("a", 1), ("b", 2)] {
        let json = serde_json::json!({
            "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "labels": { "blixard/declared-in": name },
            "interfaces": [{ "kind": "tap", "id": name, "mac": "02:00:00:00:00:01" }],
        });
        cluster.deploy(name, "r1", blixard_model::legacy::read(&json).unwrap());
        cluster.ok(place(name, node, 1));
    }
    assert_eq!(cluster.problems(Kind::Network), [""; 0]);
    for node in [1, 2] {
        let mut facts = facts(1000);
        facts.policy.labels =
            blixard_model::HostSettings { bridge: Some("br0".to_owned()), ..facts.settings() }.encode();
        cluster.ok(session(node, 2, facts));
    }
    let problems = cluster.problems(Kind::Network);
    assert!(
        problems.concat().contains("VM default/a has the MAC address 02:00:00:00:00:01 too"),
        "{problems:?}"
    );
}
