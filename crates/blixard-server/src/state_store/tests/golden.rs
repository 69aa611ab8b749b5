//! Golden digests: `apply` must keep producing the same state from the same log, for every state machine version.
//!
//! If this test fails after a change to `apply` or to the state, servers with and without the change would diverge. Do
//! not accept the new digests. Increment `SUPPORTED_VERSIONS.newest`, make the change conditional on
//! `state.machine_version`, keep these digests, and add the same log for the new version (see
//! docs/design/consensus.md).

mod encodings;
mod version_10;
mod version_11;
mod version_9;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use blixard_core::access::state::Policy;
use blixard_core::fencing::state::timings::Profile;
use blixard_core::model::command::{
    AccessCommand, AdmitNode, CacheEvaluation, Deploy, DeployRollout, FenceCommand, MembershipCommand,
    NetworkCommand, PlacementCommand, SecretCommand, TakeOver, VmDefinition, VolumeCommand,
};
use blixard_core::model::{
    CachedVm, Desired, Eligibility, EvaluationKey, HealthStatus, HostPolicy, LeaderStamp, NodeFacts,
    Preemption, Principal, Role, VmReport,
};
use blixard_model::definition::{OnPartition, VmKind, Volume, VolumeKind};
use blixard_model::settings::DataSettings;
use blixard_model::{
    ClosureRef, DaemonId, Definition, DeploymentId, Epoch, GenerationNumber, Incarnation, NodeId, Sha256Hash,
    StorePath,
};

use super::*;

fn store_path(name: &str) -> StorePath {
    format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-{name}").parse().unwrap()
}

fn daemon(node: u64) -> DaemonId {
    DaemonId([u8::try_from(node).unwrap(); 16])
}

fn facts() -> NodeFacts {
    NodeFacts {
        cpus: 4,
        memory_mib: 4096,
        system: "x86_64-linux".to_owned(),
        kvm: true,
        kernel: "6.12".to_owned(),
        version: "0.1.0".to_owned(),
        disk_mib: Some(10_000),
        hypervisors: [].into(),
        nix_version: "2.26".to_owned(),
        policy: HostPolicy::default(),
        shared: [].into(),
        machine_version: StateMachineVersion::UNNUMBERED,
        restart_lease_ms: 0,
        cpu: "cpu".to_owned(),
        has_ceph: false,
    }
}

fn deploy(vm: &str, runner: &str, change: impl FnOnce(&mut Definition)) -> Command {
    Command::Deploy(deployment(vm, runner, change))
}

fn deployment(vm: &str, runner: &str, change: impl FnOnce(&mut Definition)) -> Deploy {
    let mut spec = Definition::minimal(1, 512);
    change(&mut spec);
    let hash = Sha256Hash::of(runner.as_bytes());
    let closure = ClosureRef {
        root: store_path(runner),
        nar_hash: hash,
        closure_digest: hash,
        path_count: 3,
        nar_size: 9,
    };
    let drv = store_path(&format!("{runner}.drv"));
    let system = "x86_64-linux".to_owned();
    Deploy {
        deployment: DeploymentId([7; 16]),
        source: "git+https://example.org/machines".parse().unwrap(),
        named: None,
        take_over: TakeOver::Refuse,
        vms: vec![VmDefinition { vm: vm.parse().unwrap(), drv, system, closure, spec }],
        builder: None,
        base_revision: None,
        rollout: DeployRollout::default(),
    }
}

fn place(vm: &str, node: u64, epoch: u64) -> Command {
    Command::Place { vm: vm.parse().unwrap(), node: NodeId(node), epoch: Epoch(epoch) }
}

fn report(node: u64, sequence: u64, vm: &str, epoch: u64, report: VmReport) -> Command {
    let daemon = daemon(node);
    let vm = vm.parse().unwrap();
    Command::Report { node: NodeId(node), daemon, sequence, vm, epoch: Epoch(epoch), report }
}

fn eligibility(node: u64, eligibility: Eligibility) -> Command {
    Command::Fence(FenceCommand::SetEligibility { node: NodeId(node), eligibility })
}

/// Both servers announce this version.
fn upgrade(newest: StateMachineVersion) -> Vec<Command> {
    [1, 2].map(|node| Command::AnnounceVersion { node: NodeId(node), newest }).into()
}

fn session(node: u64, facts: NodeFacts) -> Command {
    Command::OpenSession {
        node: NodeId(node),
        daemon: daemon(node),
        boot: "boot".to_owned(),
        facts: Box::new(facts),
    }
}

fn session_at(node: u64, machine_version: StateMachineVersion) -> Command {
    session(node, NodeFacts { machine_version, ..facts() })
}

fn apply_policy(json: &str) -> Command {
    Command::Access(AccessCommand::ApplyPolicy { policy: Box::new(Policy::parse(json).unwrap()) })
}

fn running(generation: u64, health: HealthStatus) -> VmReport {
    VmReport::Running { generation: GenerationNumber(generation), health }
}

fn healthy(generation: u64) -> VmReport {
    running(generation, HealthStatus::Healthy)
}

/// Two servers that are also hosts, and a node that joins with a token and is removed.
fn members() -> Vec<Command> {
    let mut log =
        vec![Command::InitCluster { cluster: ClusterId([1; 16]), machine_version: StateMachineVersion(1) }];
    for node in 1..=2 {
        let name = format!("n{node}").parse().unwrap();
        log.push(Command::RegisterNode {
            node: NodeId(node),
            name,
            roles: [Role::Server, Role::Host].into(),
        });
        log.push(Command::AnnounceVersion { node: NodeId(node), newest: StateMachineVersion(1) });
        log.push(session(node, facts()));
    }
    let held = Revision(6);
    log.extend([1, 2].map(|node| {
        Command::Fence(FenceCommand::FenceArmed { node: NodeId(node), daemon: daemon(node), held })
    }));
    let token = Sha256Hash::of(b"token");
    let key = Sha256Hash::of(b"key");
    let roles = [Role::Builder].into();
    let address = None;
    let admit = AdmitNode { token, key, name: "n3".parse().unwrap(), roles, address, rejoins: None };
    let membership = [
        MembershipCommand::AdoptAuthority { fingerprint: Sha256Hash::of(b"ca") },
        MembershipCommand::SetAddress { node: NodeId(1), address: "n1:7440".parse().unwrap() },
        MembershipCommand::CreateToken { token, roles: [Role::Builder].into(), ttl_ms: 60_000, name: None },
        MembershipCommand::AdmitNode(admit.clone()),
        MembershipCommand::AdmitNode(admit),
        MembershipCommand::CertifyNode { node: NodeId(2), shown: None },
        MembershipCommand::RemoveNode { node: NodeId(3) },
        MembershipCommand::ForgetNode { node: NodeId(3) },
    ];
    log.extend(membership.map(Command::Membership));
    log
}

/// The lifecycles of a service, a VM with a volume, a VM that keeps running in a partition, and a task.
fn instances() -> Vec<Command> {
    let generation = GenerationNumber(1);
    let vm = |vm: &str| vm.parse().unwrap();
    let failed = |reason: &str| VmReport::Failed { generation, reason: reason.into() };
    let data = Volume::new("data", "data.img", 100);
    let keep = |spec: &mut Definition| spec.placement.on_partition = OnPartition::Keep;
    vec![
        deploy("web", "web-1", |_| {}),
        deploy("db", "db-1", |spec| spec.disks = vec![data]),
        deploy("kept", "kept-1", keep),
        deploy("job", "job-1", |spec| spec.kind = VmKind::Task),
        place("web", 1, 1),
        place("db", 1, 1),
        place("kept", 2, 1),
        place("job", 2, 1),
        place("web", 2, 2),
        report(1, 1, "web", 1, VmReport::Starting { generation }),
        report(1, 2, "web", 1, running(1, HealthStatus::Pending)),
        report(1, 3, "web", 1, healthy(1)),
        report(1, 2, "web", 1, VmReport::Stopped),
        report(2, 1, "job", 1, failed("exit status 1")),
        place("job", 1, 2),
        report(1, 4, "job", 2, healthy(1)),
        report(1, 5, "job", 2, VmReport::Succeeded { generation }),
        report(1, 6, "web", 1, failed("panic")),
        place("web", 2, 2),
        deploy("web", "web-2", keep),
        deploy("web", "web-2", keep),
        Command::RestartVm { vm: vm("web") },
        report(2, 2, "web", 2, VmReport::Stopped),
        place("web", 1, 3),
        Command::SetDesired { vm: vm("db"), desired: Desired::Stopped },
        report(1, 7, "db", 1, VmReport::Stopped),
        Command::DeleteVm { vm: vm("db"), files: Files::Discard, source: None, base_revision: None },
        report(1, 8, "db", 1, VmReport::FilesGone),
        Command::Volume(VolumeCommand::Forget { vm: vm("db"), volume: None }),
        Command::ForgetGenerations { keep: 1 },
        Command::CacheEvaluation(CacheEvaluation {
            key: EvaluationKey(Sha256Hash::of(b"key")),
            vms: vec![CachedVm {
                data: DataSettings::default(),
                guarded_paths: [].into(),
                attribute: "web".to_owned(),
                drv: store_path("web-1.drv"),
                out: store_path("web-1"),
                system: "x86_64-linux".to_owned(),
                spec: Definition::minimal(1, 512).to_legacy().digest(),
                rollout: blixard_model::settings::Rollout::default(),
            }],
            on_failure: blixard_model::settings::OnFailure::default(),
            configurations: None,
            name: None,
        }),
    ]
}

/// What a flake's keys are stored as. The digests show that this is what the released parsers gave.
fn encoded(json: &serde_json::Value) -> (Definition, blixard_model::settings::Rollout, DataSettings) {
    let definition = Definition::parse(json).unwrap();
    let mut spec = definition.spec();
    // Release 0.3.0 has stored reserved labels as they were written.
    spec.labels.extend(
        serde_json::from_value::<Option<BTreeMap<_, _>>>(json["labels"].clone()).unwrap().unwrap_or_default(),
    );
    (spec, definition.rollout(), definition.data_settings())
}

fn unhealthy(generation: u64) -> VmReport {
    running(generation, HealthStatus::Unhealthy { reason: "no answer".into() })
}

/// Drains, lost hosts, a timing change and a recovery.
fn troubles() -> Vec<Command> {
    let authority = |incarnation| LeaderStamp { incarnation: Incarnation(incarnation), term: 1 };
    let incarnation = Incarnation(2);
    let node = NodeId(1);
    let timings = Profile::Relaxed.timings();
    let generation = GenerationNumber(1);
    let fence = [
        FenceCommand::SetLeaseTimings { timings },
        FenceCommand::NodeLost { node, stamp: authority(1) },
        FenceCommand::NodeBack { node, stamp: authority(1) },
        FenceCommand::DeclareLost { node },
        FenceCommand::NodeLost { node, stamp: authority(1) },
        FenceCommand::NodeBack { node, stamp: authority(1) },
        FenceCommand::BeginIncarnation { incarnation, survivor: Some(NodeId(2)) },
        FenceCommand::EndQuarantine { stamp: authority(2) },
    ];
    let moves = vec![("web".parse().unwrap(), Epoch(4))];
    let other = "other".parse().unwrap();
    let mut log = vec![
        eligibility(1, Eligibility::Draining { max_parallel: 1, deadline: Some(UnixMillis(90)) }),
        Command::MoveVm { vm: "web".parse().unwrap(), epoch: Epoch(3) },
        report(1, 9, "web", 3, VmReport::Stopped),
        place("web", 2, 4),
        eligibility(1, Eligibility::Open),
        Command::Placement(PlacementCommand::SetPreemption { preemption: Preemption::On }),
        Command::Placement(PlacementCommand::Rebalance { moves, max_parallel: 1 }),
        Command::MoveVm { vm: "web".parse().unwrap(), epoch: Epoch(4) },
        report(2, 3, "web", 4, VmReport::Stopped),
        place("web", 1, 5),
        Command::Placement(PlacementCommand::EndRebalance),
        deploy("other", "other-1", |_| {}),
        place("other", 1, 2),
        report(1, 10, "other", 2, healthy(1)),
        Command::Placement(PlacementCommand::SetStandby {
            vm: other,
            epoch: Epoch(2),
            node: Some(NodeId(2)),
        }),
        report(2, 4, "other", 2, VmReport::Prefetched { generation, last_error: None }),
        deploy("other", "other-2", |_| {}),
        report(1, 11, "other", 2, unhealthy(2)),
        deploy("other", "other-3", |_| {}),
    ];
    log.extend(fence.map(Command::Fence));
    log
}

/// One line per entry: its index, a prefix of the state digest, and its outcome.
fn made_of(log: Vec<Command>) -> String {
    made_by(by(Principal::User { node: NodeId(1), uid: 1000 }, log))
}

fn by(principal: Principal, log: Vec<Command>) -> Vec<(Option<Principal>, Command)> {
    log.into_iter().map(|command| (Some(principal), command)).collect()
}

fn made_by(log: Vec<(Option<Principal>, Command)>) -> String {
    let state_store = StateStore::default();
    let mut lines = String::new();
    for (index, (by, command)) in (1_u8..).zip(log) {
        let request = RequestId([index; 16]);
        let at = UnixMillis(index.into());
        let entry = encode_envelope(&Envelope { request, at, by, command }).unwrap();
        let envelope = decode_envelope(&entry).unwrap();
        let current = blixard_convert::encode_envelope_as(&envelope, Encoding::Current).unwrap();
        assert_eq!(decode_envelope(&current), Ok(envelope), "entry {index}");
        let outcome = state_store.apply(position(index.into()), &entry).unwrap();
        let outcome = match decode_outcome(&outcome).unwrap() {
            Ok(outcome) => format!("{outcome:?}"),
            Err(refused) => format!("{refused:?}"),
        };
        let outcome = outcome.split(' ').next().unwrap_or_default();
        let digest = state_store.digest_now().1.to_string();
        writeln!(lines, "{index} {} {outcome}", &digest[7..19]).unwrap();
    }
    lines
}

#[test]
fn version_1_log_matches_golden_digests() {
    let log = [members(), instances(), troubles()].concat();
    insta::assert_snapshot!(made_of(log), @r"
    1 0B9DC3WC7LCU Changed
    2 QqdFhol1seyS Changed
    3 ZOMm1SbCW35b Changed
    4 Xzv1Uy7pzBtw Changed
    5 hBW1M5k6HL5G Changed
    6 ChPk8C+bBl7M Changed
    7 aI6lPcDp2z0O Changed
    8 eTo76bIFINJ6 Changed
    9 uhptLus+HLOm Unchanged
    10 dx94wYqkb34h Changed
    11 KthmAfhT+f2m Changed
    12 2Oz2I+lFSARF Changed
    13 qit6WO9GXK9c Certified
    14 PsFwSrieM9iB Certified
    15 fpfxJWZQ+o0y Certified
    16 7BG/FIVMb6br Changed
    17 FFf2NaTQgI4B Changed
    18 KXOhMx5O5c3O Deployed
    19 mjh7HhDRaQKq Deployed
    20 IqANuDSiwUSD Deployed
    21 7TbMVUDb80dL Deployed
    22 PN8WNoZK1J0B Changed
    23 8SQwcc3BMsR8 Changed
    24 KYscMK7Smf+u Changed
    25 ap0gERvropJr Changed
    26 dSmoW7Wuf6Xu StillPlaced
    27 uHSP8b16iptD Changed
    28 QtQMdBFULq62 Changed
    29 8FWP3TE791JH Changed
    30 OogiWCUuNtsQ Overtaken
    31 3VK8P4Qq51jK Changed
    32 1Ph9QjFGehHg Changed
    33 lMEMmFHAycNr Changed
    34 qiiwwaF6L30u Changed
    35 M0TKGGU7GMxb Changed
    36 upcMeSwDNSWl Changed
    37 Ht087YRE5RmB Deployed
    38 PUOaiVxRxvBf Deployed
    39 3PclWltK6dn1 Unchanged
    40 jocnTA5dWQuS Changed
    41 BTxMSHCnnjgP Changed
    42 bxMtBsVOeP+H Changed
    43 zo4GftOYIl2i Changed
    44 lpfsnieOIvED Changed
    45 XrPFjDlrCA89 Changed
    46 aZBcQNmKNKm6 UnknownVm
    47 9Q1dAAhcjThy Unchanged
    48 5CTvCPjLMwDF Changed
    49 KZT5FgbIE3vB Changed
    50 5jazFFBFybeU Changed
    51 bzEe5MMzHBMC Changed
    52 pidh0bEauo3n Changed
    53 7Ae/ZAd5/mz7 Changed
    54 65WyhSyhSzE4 Changed
    55 lNHxq1xgPP/R Changed
    56 BD3ZU63TuDlj Changed
    57 6TL6/O9R5LFx Changed
    58 yptVxj9ARpcW Changed
    59 XADgIjeU+LIk Unchanged
    60 PDz7aUVlSSSJ Deployed
    61 Tyl7th6qIaR0 Changed
    62 atNh4k2Kb1jZ Changed
    63 IhLw8p/WLWpQ Changed
    64 qBD7PR/upEvD Changed
    65 oM3WQ5q7m16Y Deployed
    66 2pyNKRcUELJc Changed
    67 eWV43p6SOIo+ Deployed
    68 NWgPl4iWjS8H Changed
    69 5yC9OjG9I3Tw Changed
    70 CLqumBgfMfIr Changed
    71 qXqJKOLCoNAc Changed
    72 eBwYMR0MT0ZQ Changed
    73 Wb3BzQ+MyJ6m Changed
    74 fVTsz28HkmnQ Changed
    75 q5pv/bKs1erg Changed
    ");
}
