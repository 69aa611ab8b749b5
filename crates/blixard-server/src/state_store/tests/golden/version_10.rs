//! The golden log of state machine version 10.

use blixard_core::data::state::OperationPhase;
use blixard_core::model::NodeReport;
use blixard_core::model::command::{
    DataCommand, DataReport, MoveRequest, OperationRequest, PhaseResult, PhaseStatus, RolloutCommand,
};
use blixard_model::OperationId;
use serde_json::json;

use super::version_9::{advance, flake, runs, succeeds};
use super::*;

/// A node joins under a name that the policy reserves, is cut off by a recovery, and returns.
fn reserved_name() -> Vec<Command> {
    let join = |byte, is_named: bool, rejoins| {
        let token = Sha256Hash([byte; 32]);
        let name = "edge".parse::<blixard_model::NodeName>().unwrap();
        let roles = [Role::Host];
        let allowed = is_named.then(|| name.clone());
        let create =
            MembershipCommand::CreateToken { token, roles: roles.into(), ttl_ms: 60_000, name: allowed };
        let admit = AdmitNode { token, key: token, name, roles: roles.into(), address: None, rejoins };
        [create, MembershipCommand::AdmitNode(admit)].map(Command::Membership)
    };
    let recovery = FenceCommand::BeginIncarnation { incarnation: Incarnation(77), survivor: Some(NodeId(1)) };
    let mut log = vec![apply_policy(r#"{ "nodes": { "edge": { "labels": { "zone": "dmz" } } } }"#)];
    log.extend([join(71, false, None), join(72, true, None)].concat());
    log.push(Command::Fence(recovery));
    log.extend([join(73, false, Some(NodeId(4))), join(74, true, Some(NodeId(4)))].concat());
    log
}

/// Both key rotations, a write with a replaced key, and a report of addresses.
fn keys_and_network() -> Vec<Command> {
    let id = || "key".parse().unwrap();
    let key = |byte| Sha256Hash([byte; 32]);
    let set = |byte| SecretCommand::SetWithKey { id: id(), ciphertext: "AAAA".to_owned(), key: key(byte) };
    let secrets = [
        SecretCommand::AdoptKey { fingerprint: key(1) },
        set(1),
        SecretCommand::RotateKey { fingerprint: key(2) },
        set(1),
        SecretCommand::Reencrypt { id: id(), ciphertext: "BBBB".to_owned(), key: key(2) },
        SecretCommand::RotateApiKey { fingerprint: key(3) },
    ];
    let report = NodeReport { addresses: [[192, 0, 2, 1].into()].into(), ..NodeReport::default() };
    let report = Command::Network(NetworkCommand::Report { node: NodeId(1), report });
    secrets.into_iter().map(Command::Secret).chain([report]).collect()
}

pub(super) fn phase(node: u64, operation: u64, phase: OperationPhase, status: PhaseStatus) -> Command {
    let report = DataReport::Phase { operation: OperationId(operation), phase, status };
    Command::Data(DataCommand::Report { node: NodeId(node), daemon: daemon(node), report })
}

pub(super) fn done(node: u64, operation: u64, finished: OperationPhase) -> Command {
    phase(node, operation, finished, PhaseStatus::Done(PhaseResult::default()))
}

/// The digests of both parts. No entry of `log` may be rejected.
fn accepted(setup: Vec<Command>, log: Vec<Command>) -> String {
    let count = log.len();
    let digests = made_of([setup, log].concat());
    let is_accepted = |line: &str| {
        ["Changed", "Begun", "Deployed", "Unchanged"].iter().any(|outcome| line.contains(outcome))
    };
    assert!(digests.lines().rev().take(count).all(is_accepted), "{digests}");
    digests
}

#[test]
fn version_10_log_matches_golden_digests() {
    let spare =
        PlacementCommand::SetStandby { vm: "store".parse().unwrap(), epoch: Epoch(0), node: Some(NodeId(1)) };
    let log = [
        members(),
        upgrade(StateMachineVersion::V10),
        vec![flake("a", 2), Command::Placement(spare), place("store", 1, 1)],
        succeeds("store", 1),
        vec![place("app-0", 1, 1), place("app-1", 1, 1)],
        succeeds("app-0", 1),
        succeeds("app-1", 1),
        // The surplus replica stays after a failure, and goes after a success.
        vec![flake("b", 1)],
        runs("store", 2, HealthStatus::Unhealthy { reason: "no answer".into() }),
        succeeds("store", 1),
        vec![flake("a", 1), advance()],
        keys_and_network(),
        instances(),
        troubles(),
        reserved_name(),
    ];
    let digests = made_of(log.concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-zHJZ8Nl+P0PuN+YFM6gK7UAVQd8AkyPM9pOXUmyp2xA=");
}

/// A surge to a new secret, a label that is adopted in place, a secret that is taken back, and scaling.
#[test]
fn version_10_changes_match_golden_digests() {
    let set = |value: &str| {
        Command::Secret(SecretCommand::Set { id: "key".parse().unwrap(), ciphertext: value.to_owned() })
    };
    let group = |label: &str| {
        let mut group = deployment("app-0", "a", |spec| spec.secrets = vec!["key".to_owned()]);
        group.vms[0].spec.labels.insert("tier".to_owned(), label.to_owned());
        let settings = r#"{ "replicas": 1, "minHealthyMs": 0, "strategy": "surge" }"#;
        group.rollout.settings.insert("app".parse().unwrap(), serde_json::from_str(settings).unwrap());
        Command::Deploy(group)
    };
    let runs = |instance, epoch, number, health| {
        vec![report(1, number, instance, epoch, running(number, health)), advance(), advance()]
    };
    let scale =
        |replicas| Command::Rollout(RolloutCommand::Scale { group: "app".parse().unwrap(), replicas });
    let adopt = Command::Secret(SecretCommand::AdoptKey { fingerprint: Sha256Hash([1; 32]) });
    let log = [
        members(),
        upgrade(StateMachineVersion::V10),
        vec![adopt, set("AAAA"), group("a"), place("app-0", 1, 1)],
        runs("app-0", 1, 1, HealthStatus::Healthy),
        vec![set("BBBB"), place("app-0--surge", 1, 2)],
        runs("app-0--surge", 2, 2, HealthStatus::Healthy),
        vec![report(1, 9, "app-0", 1, VmReport::Stopped), group("b")],
        runs("app-0--surge", 2, 3, HealthStatus::Healthy),
        vec![set("CCCC"), place("app-0--surge", 1, 3)],
        runs("app-0", 3, 4, HealthStatus::Unhealthy { reason: "no answer".into() }),
        vec![scale(2), scale(0), advance()],
    ];
    let digests = made_of(log.concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-iJxg6GBcnkyBvqGCcIyMpwZHDBx2C1iDET9tHX+O9oA=");
}

/// A token is used, renewed to the policy's limit, and refused a further renewal.
#[test]
fn version_10_tokens_match_golden_digests() {
    let policy = Policy::parse(r#"{ "tokenRenewalLimitMs": 100, "users": { "ci": {} } }"#).unwrap();
    let hash = Sha256Hash([1; 32]);
    let user = "ci".parse().unwrap();
    let tokens = [
        AccessCommand::ApplyPolicy { policy: Box::new(policy) },
        AccessCommand::CreateToken { hash, user, ttl_ms: 50, note: String::new() },
        AccessCommand::RecordTokenUse { hash },
        AccessCommand::RenewToken { hash, ttl_ms: 500 },
        AccessCommand::RenewToken { hash, ttl_ms: 500 },
    ];
    let log = [members(), upgrade(StateMachineVersion::V10), tokens.map(Command::Access).into()].concat();
    let digests = made_by(by(Principal::User { node: NodeId(1), uid: 0 }, log));
    assert!(digests.contains("RenewalLimit"), "{digests}");
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-hdGoKoojEohlt/hsKxi6tdZpLxjlBPNMWJsRPeAuZFA=");
}

/// A snapshot, its restore, a failed and a successful backup, a cancelled export, and a deletion.
#[test]
fn version_10_operations_match_golden_digests() {
    use OperationPhase::{Copying, Installing, Uploading};

    let vm = || "db".parse().unwrap();
    let name = || "first".parse().unwrap();
    let begin = |request| Command::Data(DataCommand::Begin { vm: vm(), request });
    let data = Volume::new("data", "data.img", 100);
    let backup =
        || begin(OperationRequest::Backup { repository: "local".parse().unwrap(), initializes: false });
    let log = vec![
        session_at(1, StateMachineVersion::V10),
        apply_policy(r#"{"backupRepositories": {"default": {"local": {"url": "/srv", "secret": "key"}}}}"#),
        deploy("db", "db-1", |spec| spec.disks = vec![data]),
        place("db", 1, 1),
        report(1, 1, "db", 1, healthy(1)),
        begin(OperationRequest::Snapshot { name: Some(name()) }),
        done(1, 1, Copying),
        done(1, 1, Installing),
        begin(OperationRequest::RestoreSnapshot { name: name(), generation: None }),
        done(1, 2, Copying),
        report(1, 2, "db", 1, VmReport::Stopped),
        done(1, 2, Installing),
        backup(),
        phase(1, 3, Copying, PhaseStatus::Failed("full".into())),
        backup(),
        done(1, 4, Copying),
        done(1, 4, Uploading),
        begin(OperationRequest::Export { volume: "data".parse().unwrap(), snapshot: Some(name()) }),
        Command::Data(DataCommand::Cancel { operation: OperationId(5), failure: None }),
        Command::Data(DataCommand::DeleteSnapshot { vm: vm(), name: name() }),
    ];
    let digests = accepted([members(), upgrade(StateMachineVersion::V10), keys_and_network()].concat(), log);
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-zJU6zcmpy2UD5aqdA6EM7k5Fq6tFAmDO4XLC+TM07wI=");
}

/// A cancelled and a successful live move, a drain with volumes, and a volume in Ceph.
#[test]
fn version_10_moves_match_golden_digests() {
    use OperationPhase::{Copying, Migrating, Preparing, Verifying};

    let with_ceph = |node| {
        session(node, NodeFacts { machine_version: StateMachineVersion::V10, has_ceph: true, ..facts() })
    };
    let with_volume = |name, kind| {
        let data = Volume { kind, ..Volume::new("data", "data.img", 100) };
        deploy(name, name, |spec| (spec.disks, spec.live_migration) = (vec![data], true))
    };
    let request = OperationRequest::Move(MoveRequest { to: NodeId(2), live: Some(true), is_drain: false });
    let begin = || Command::Data(DataCommand::Begin { vm: "db".parse().unwrap(), request: request.clone() });
    let generation = GenerationNumber(1);
    let log = vec![
        with_volume("db", VolumeKind::Local),
        place("db", 1, 1),
        report(1, 1, "db", 1, healthy(1)),
        begin(),
        Command::Data(DataCommand::Cancel { operation: OperationId(1), failure: None }),
        begin(),
        done(2, 2, Preparing),
        report(2, 1, "db", 3, VmReport::Prefetched { generation, last_error: None }),
        report(2, 2, "db", 3, VmReport::Starting { generation }),
        done(1, 2, Copying),
        done(1, 2, Verifying),
        done(1, 2, Migrating),
        report(1, 2, "db", 1, VmReport::Stopped),
        report(2, 3, "db", 3, healthy(1)),
        with_volume("wiki", VolumeKind::Rbd),
        place("wiki", 1, 1),
        Command::Fence(FenceCommand::Drain {
            node: NodeId(2),
            max_parallel: 1,
            within_ms: None,
            moves_volumes: true,
        }),
    ];
    let setup = [members(), upgrade(StateMachineVersion::V10), vec![with_ceph(1), with_ceph(2)]].concat();
    let digests = accepted(setup, log);
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-GkouRI3dg76oNMcwcO1STiulm955UoTFwbYYCe+AMVs=");
}

/// A domain, a failed and a successful order, and a requested renewal.
#[test]
fn version_10_ingress_matches_golden_digests() {
    use blixard_core::ingress::state::{Issued, OrderFailure, Origin};
    use blixard_core::model::command::IngressCommand;

    let name = || "a.test".parse().unwrap();
    let key = Sha256Hash([2; 32]);
    let policy = apply_policy(r#"{"ingress": {"acme": {"email": "a@b.test", "acceptTerms": true}}}"#);
    let json = json!({
        "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "identity": {}, "network": { "egress": "none" },
        "ports": { "http": { "port": 80, "domains": ["a.test"] } },
    });
    let (parsed, rollout, _) = encoded(&json);
    let mut web = deployment("web", "web-1", |spec| *spec = parsed);
    web.rollout.routes.insert("web".parse().unwrap(), rollout.routes);
    let origin =
        Origin::Acme { server: "https://ca.test".to_owned(), chain: "chain".to_owned(), key, nonce: key };
    let issued = Issued { id: key, not_before: UnixMillis(0), not_after: UnixMillis(9), origin };
    let failure =
        OrderFailure { reason: "refused".to_owned(), has_reached_authority: true, limited_until: None };
    let begin = |attempt| IngressCommand::Begin { name: name(), attempt, thumbprint: Some(key) };
    let end = |attempt, result| IngressCommand::End { name: name(), attempt, result };
    let orders = [
        begin(1),
        end(1, Err(failure)),
        IngressCommand::Renew { domain: name() },
        begin(2),
        end(2, Ok(issued)),
    ];
    let enable = NetworkCommand::Enable { range: "10.9.0.0/16".parse().unwrap() };
    let log = [Command::Network(enable), policy, Command::Deploy(web)];
    let setup = [members(), upgrade(StateMachineVersion::V10), keys_and_network()].concat();
    let digests = made_of([setup, log.to_vec(), orders.map(Command::Ingress).to_vec()].concat());
    assert!(digests.lines().rev().take(5).all(|line| line.contains("Changed")), "{digests}");
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-ZaH7UJilFZqHAbiNuvz5GIVHKm7wWpmkUdBgWuHJT80=");
}

/// Two results that a builder reused wrongly, of which one is deployed again.
#[test]
fn version_10_stale_evaluation_matches_golden_digests() {
    let record = |(name, is_resolved): (&str, bool)| {
        let source = "path:/flake".parse().unwrap();
        let at = UnixMillis(7);
        let stale = blixard_core::model::StaleEvaluation { source, name: name.to_owned(), at };
        Command::StaleEvaluation { stale, is_resolved }
    };
    let log = [("web", false), ("db", false), ("web", true)].map(record);
    let digests = made_of([members(), upgrade(StateMachineVersion::V10), log.to_vec()].concat());
    assert!(digests.lines().rev().take(3).all(|line| line.contains("Changed")), "{digests}");
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-B4Ih7S9JpknHvoWOxZJecJzH/m0Dx030fG+qSTdlEDo=");
}

/// A repository's refused and failed commits, its pause, and a receiver's deliveries.
#[test]
fn version_10_automation_matches_golden_digests() {
    let policy = r#"{"gitops": {"infra": {"url": "https://a.test/infra", "user": "admin"}}, "notifications": {"ops": {"urlSecret": "url"}}}"#;
    let setup = [members(), upgrade(StateMachineVersion::V10), vec![apply_policy(policy)]].concat();
    let commit = "a".repeat(40);
    let first = setup.len();
    let report = |round: usize, report| json!({ "report": { "round": { "name": "infra", "round": round }, "report": report } });
    let alert = json!({ "topic": { "kind": "commit", "subject": "infra" }, "episode": "a" });
    let log = [
        json!({ "control": { "name": "infra", "control": { "sync": { "force": true, "take_over": false } } } }),
        report(
            first,
            json!({ "checked": { "serves": 1, "obstacle": { "commit": commit, "reason": "r", "hint": "h" } } }),
        ),
        report(first, json!({ "accepted": { "serves": 1, "commit": commit, "subject": "s", "builder": 1 } })),
        json!({ "buildFailed": { "source": "path:/a", "at": 7, "builder": 1, "log": "0".repeat(32), "reason": "r" } }),
        report(first + 3, json!({ "failed": { "reason": "r", "hint": "h", "build": 1, "mayRetry": true } })),
        json!({ "control": { "name": "infra", "control": "pause" } }),
        json!({ "deliveryStatus": { "name": "ops", "error": "e" } }),
        json!({ "delivered": { "name": "ops", "raised": [alert], "cleared": [] } }),
    ];
    let log = log.map(|json| Command::Automation(serde_json::from_value(json).unwrap()));
    let digests = made_of([setup, log.to_vec()].concat());
    assert!(digests.lines().rev().take(log.len()).all(|line| line.contains("Changed")), "{digests}");
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-6Wl2Nkhm0JosJooqhb3rpNQ8h/ck7rDzQrQ/fJC99gY=");
}

/// A repository's commits succeed, change nothing and roll out, and a manual rollback pauses it.
#[test]
fn version_10_commits_match_golden_digests() {
    let policy = r#"{"gitops": {"infra": {"url": "https://example.org/machines", "user": "admin"}}}"#;
    let policy = Box::new(Policy::parse(policy).unwrap());
    let source = policy.gitops.values().next().unwrap().location().unwrap();
    let mut log = [members(), upgrade(StateMachineVersion::V10)].concat();
    log.push(Command::Access(AccessCommand::ApplyPolicy { policy }));
    let round = |round: usize| json!({ "name": "infra", "round": round });
    let mut current = log.len();
    for (commit, runner, generation) in [("a", "a", 1), ("b", "a", 1), ("c", "c", 2)] {
        let accepted = json!({ "serves": 0, "commit": commit.repeat(40), "subject": "s", "builder": 1 });
        let poll = json!({ "report": { "round": round(current), "report": { "accepted": accepted } } });
        log.push(Command::Automation(serde_json::from_value(poll).unwrap()));
        current = log.len();
        let mut deployment = deployment("app", runner, |_| {});
        deployment.source = source.clone();
        deployment.rollout.gitops = Some(serde_json::from_value(round(current)).unwrap());
        log.extend([Command::Deploy(deployment), place("app", 1, 1)]);
        log.extend([report(1, log.len() as u64, "app", 1, healthy(generation)), advance()]);
    }
    let outdated = log.iter().rfind(|command| matches!(command, Command::Deploy(_))).unwrap().clone();
    log.extend([Command::Rollout(RolloutCommand::Rollback { to: None }), outdated]);
    let digests = made_of(log);
    assert!(digests.matches("Deployed").count() == 4 && digests.ends_with("Gitops(Outdated\n"), "{digests}");
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-yV7G0ZED/Y6XJ+Tls756nckBUfCYUyjN36lOThutpa4=");
}
