//! The golden logs of state machine version 9.

use blixard_core::model::command::{Control, RolloutCommand, TaskCommand};
use blixard_core::model::{FlakeCommit, NamedFlake};
use blixard_model::definition::{Identity, Network, Port, Protocol, Schedule};
use blixard_model::settings::{OnFailure, Promote, Rollout};

use super::*;

/// Deploys `store`, and the replicas of `app`, which are updated after it.
pub(super) fn flake(runner: &str, replicas: u32) -> Command {
    let names = (0..replicas).map(|index| format!("app-{index}")).chain(["store".to_owned()]);
    let vms = names.flat_map(|name| deployment(&name, runner, |_| {}).vms).collect();
    let replicas = Some(replicas);
    let after = vec!["store".parse().unwrap()];
    let settings = Rollout {
        strategy: blixard_model::settings::UpdateStrategy::Restart,
        protection: blixard_model::settings::Protection::default(),
        routes: [].into(),
        replicas,
        max_parallel: 1,
        canary: 1,
        promote: Promote::Manual,
        min_healthy_ms: Some(1),
        after,
    };
    let settings = [("app".parse().unwrap(), settings)].into();
    let commit = Some("a".repeat(40));
    let rollout =
        DeployRollout { settings, on_failure: OnFailure::RevertAll, commit, ..DeployRollout::default() };
    Command::Deploy(Deploy { vms, rollout, ..deployment("store", runner, |_| {}) })
}

pub(super) fn advance() -> Command {
    Command::Rollout(RolloutCommand::Advance)
}

/// Reports the health of a generation in the VM's first epoch, and lets the rollout react.
pub(super) fn runs(vm: &str, generation: u64, health: HealthStatus) -> Vec<Command> {
    vec![report(1, generation * 2, vm, 1, running(generation, health)), advance(), advance()]
}

pub(super) fn succeeds(vm: &str, generation: u64) -> Vec<Command> {
    runs(vm, generation, HealthStatus::Healthy)
}

#[test]
fn version_9_log_matches_golden_digests() {
    let control = |deployment, control| Command::Rollout(RolloutCommand::Control { deployment, control });
    let log = [
        members(),
        vec![advance()],
        upgrade(StateMachineVersion::V9),
        vec![flake("a", 2), place("app-0", 1, 1), place("store", 1, 1)],
        succeeds("store", 1),
        vec![place("app-0", 1, 1), place("app-1", 1, 1)],
        succeeds("app-0", 1),
        succeeds("app-1", 1),
        vec![flake("b", 2), control(2, Control::Pause), control(2, Control::Resume)],
        succeeds("store", 2),
        succeeds("app-0", 2),
        vec![control(2, Control::Promote)],
        succeeds("app-1", 2),
        vec![flake("c", 3)],
        succeeds("store", 3),
        runs("store", 3, HealthStatus::Unhealthy { reason: "no answer".into() }),
        vec![control(3, Control::Abort), control(3, Control::Abort), flake("b", 1)],
        vec![Command::Rollout(RolloutCommand::Rollback { to: Some(1) })],
        vec![Command::Rollout(RolloutCommand::RollbackVm { vm: "app".parse().unwrap(), generation: None })],
        instances(),
        troubles(),
        vec![advance()],
    ];
    let digests = made_of(log.concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-tqUT+aUau9RJO5d4IV+UMglDvrC+QKo6wLQNPaqhXRg=");
}

#[test]
fn version_9_task_log_matches_golden_digests() {
    let vm = || "nightly".parse().unwrap();
    let generation = GenerationNumber(1);
    let nightly = |runner| {
        deploy("nightly", runner, |spec| {
            let schedule = Schedule { cron: "0 3 * * *".to_owned(), time_zone: "Europe/Berlin".to_owned() };
            (spec.kind, spec.schedule, spec.restart.burst) = (VmKind::Task, Some(schedule), 1);
        })
    };
    let run = || Command::Task(TaskCommand::Run { vm: vm(), arguments: Vec::new() });
    let cancel = || Command::Task(TaskCommand::Cancel { vm: vm() });
    let fire = |due| Command::Task(TaskCommand::Fire { vm: vm(), generation, due: UnixMillis(due) });
    let failed = VmReport::Failed { generation, reason: "exited with status 3".into() };
    let upgraded = [members(), vec![run()], upgrade(StateMachineVersion::V9)].concat();
    let setup = vec![session_at(1, StateMachineVersion::V9), nightly("a"), cancel()];
    let due = vec![fire(100), fire(100), place("nightly", 2, 1), place("nightly", 1, 1), fire(200), run()];
    let ends = vec![
        report(1, 1, "nightly", 1, failed),
        run(),
        place("nightly", 1, 2),
        report(1, 2, "nightly", 2, VmReport::Succeeded { generation }),
        fire(300),
        cancel(),
        nightly("b"),
        Command::SetDesired { vm: vm(), desired: Desired::Stopped },
        run(),
        Command::SetDesired { vm: vm(), desired: Desired::Running },
    ];
    let digests = made_of([upgraded, setup, due, ends, instances(), troubles()].concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-+JwTNnr9xOekVIOLWhTixthEMzcKl9qbU0CAw7+uZNE=");
}

/// The log of version 1, upgraded early and with the new commands. The last digest covers the whole log.
#[test]
fn version_9_forced_stop_log_matches_golden_digests() {
    let token = Sha256Hash::of(b"token");
    let revoke = vec![Command::Membership(MembershipCommand::RevokeToken { token })];
    let kill = vec![Command::KillVm { vm: "other".parse().unwrap() }];
    let log = [members(), upgrade(StateMachineVersion::V9), revoke, instances(), troubles(), kill].concat();
    let digests = made_of(log);
    let last: Vec<_> = digests.lines().rev().take(3).collect();
    insta::assert_snapshot!(last.join("\n"), @"
    79 /kPEJ/7V7mEZ Changed
    78 gX4reuTvQNvy Changed
    77 9mqvp0ifF79m Changed
    ");
}

#[test]
fn version_9_outages_log_matches_golden_digests() {
    let node = NodeId(1);
    let daemon = daemon(1);
    let setup = vec![
        session(1, NodeFacts { machine_version: StateMachineVersion::V9, restart_lease_ms: 9000, ..facts() }),
        deploy("pinned", "pinned-1", |spec| spec.placement.on_partition = OnPartition::Auto),
        deploy("twice", "twice-1", |spec| spec.placement.on_partition = OnPartition::Replace),
        place("pinned", 1, 1),
        place("twice", 1, 1),
    ];
    let outages = [
        FenceCommand::ExtendLease { node, daemon },
        FenceCommand::PauseFailover { server: Some(node) },
        FenceCommand::PauseFailover { server: None },
        FenceCommand::ResumeFailover { server: None },
    ];
    let outages = outages.map(Command::Fence).to_vec();
    let digests = made_of(
        [members(), upgrade(StateMachineVersion::V9), setup, instances(), outages, troubles()].concat(),
    );
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-pkq7nTR+NKCc1FOX+2+94Cg0jxr3/HPvf5Vxhj7dkow=");
}

#[test]
fn version_9_rollbacks_log_matches_golden_digests() {
    let log = [members(), upgrade(StateMachineVersion::V9), instances(), troubles()].concat();
    let digests = made_of(log);
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-hc1RXkxniFDj+iE5qOBD5s1qk0P76rtLMhH5FkwVZAA=");
}

#[test]
fn version_9_network_log_matches_golden_digests() {
    let enable = |range: &str| Command::Network(NetworkCommand::Enable { range: range.parse().unwrap() });
    let networked = |vm: &str, publish| {
        deploy(vm, vm, |spec| {
            (spec.identity, spec.network) = (Some(Identity::default()), Some(Network::default()));
            spec.ports.insert("http".to_owned(), Port::new(80, publish, Protocol::Tcp));
        })
    };
    let node = NodeId(1);
    let key = format!("{}=", "A".repeat(43));
    let network = vec![
        session_at(1, StateMachineVersion::V9),
        networked("early", None),
        networked("site", Some(8080)),
        enable("10.213.0.0/16"),
        Command::Network(NetworkCommand::AnnounceTunnel { node, key, port: 7441 }),
        networked("site", Some(8080)),
        networked("twin", Some(8080)),
        networked("shell", Some(22)),
        enable("172.20.0.0/24"),
        place("early", 1, 1),
        enable("10.213.0.0/16"),
    ];
    let digests =
        made_of([members(), upgrade(StateMachineVersion::V9), network, instances(), troubles()].concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-SVRV2jNK78v/ABQW8Tv3mB5/LfSCBQx5qKGWmEcEzUE=");
}

#[test]
fn version_9_secrets_log_matches_golden_digests() {
    let adopt = |byte| Command::Secret(SecretCommand::AdoptKey { fingerprint: Sha256Hash([byte; 32]) });
    let id = || "key".parse().unwrap();
    let set = |text: &str| Command::Secret(SecretCommand::Set { id: id(), ciphertext: text.to_owned() });
    let delete = || Command::Secret(SecretCommand::Delete { id: id() });
    let user =
        || deploy("vault", "vault", |spec| (spec.secrets, spec.host_key) = (vec!["key".to_owned()], true));
    let upgraded = [members(), vec![adopt(1)], upgrade(StateMachineVersion::V9)].concat();
    let key = vec![session_at(1, StateMachineVersion::V9), set("AAAA"), adopt(2), adopt(3)];
    let unused = vec![user(), delete(), set("AAAA"), delete(), set("AAAA")];
    let used = vec![user(), place("vault", 1, 1), set("AAAA"), set("BBBB"), delete()];
    let digests = made_of([upgraded, key, unused, used, instances(), troubles()].concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-xDNs5YS9/Nkdndq9dj8A/nxzt41ZQxHaUhz2voHnm40=");
}

#[test]
fn version_9_access_log_matches_golden_digests() {
    let policy = r#"{
        "tenants": { "shop": { "quota": { "vms": 2, "memoryMib": "1GiB" }, "allow": { "ports": [80] } } },
        "users": { "ci": { "roles": { "shop": "deployer" }, "logins": ["ci@n1"], "rateLimit": { "burst": 9 } } }
    }"#;
    let user = "ci".parse().unwrap();
    let hash = |byte| Sha256Hash([byte; 32]);
    let token = |byte| AccessCommand::CreateToken { hash: hash(byte), user, ttl_ms: 9, note: "n".to_owned() };
    let named = |vm| {
        let commit = Some(FlakeCommit { rev: "a".repeat(40), time: 5, count: Some(3) });
        let named = Some(NamedFlake { name: "infra".parse().unwrap(), commit });
        Command::Deploy(Deploy { named, ..deployment(vm, "named", |_| {}) })
    };
    let id = || "shop/key".parse().unwrap();
    let secrets = [
        SecretCommand::AdoptKey { fingerprint: hash(1) },
        SecretCommand::Set { id: id(), ciphertext: "AAAA".to_owned() },
        SecretCommand::Delete { id: id() },
    ];
    let mut setup = [members(), vec![apply_policy(policy)], upgrade(StateMachineVersion::V9)].concat();
    setup.push(apply_policy(policy));
    setup.extend([token(1), token(2)].map(Command::Access).into_iter().chain(secrets.map(Command::Secret)));
    setup.extend([deploy("blog/web", "a", |_| {}), deploy("shop/old", "a", |_| {})]);
    let preempts = deploy("shop/web", "a", |spec| spec.placement.preempts = true);
    let revoke = Command::Access(AccessCommand::RevokeToken { hash: hash(1) });
    let as_ci =
        vec![named("shop/web"), named("shop/third"), named("blog/web"), preempts, apply_policy("{}"), revoke];
    let root = Principal::User { node: NodeId(1), uid: 0 };
    let rest = by(root, [instances(), vec![apply_policy("{}")], troubles()].concat());
    let digests = made_by([by(root, setup), by(Principal::Named { user }, as_ci), rest].concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-f2vhA7p/9aS2u1MNkYuyNpWWSvxS84pHwNZb5u/QzyE=");
}
