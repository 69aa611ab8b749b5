//! Tests that every command round-trips, and that invalid input is rejected without a panic.

mod envelopes;
mod size;

use std::mem::discriminant;

use blixard_core::model::command::{
    AdmitNode, Control, DeployRollout, Envelope, FenceCommand, MembershipCommand, PlacementCommand,
    RolloutCommand, RotationReport, VolumeCommand,
};
use blixard_core::model::{
    Desired, DirectoryUse, Files, HealthStatus, HostPolicy, NodeFacts, Preemption, Principal, Role,
    SharedStorage, Sharing, VmReport,
};
use blixard_core::time::UnixMillis;
use blixard_model::definition::{CheckTarget, Hypervisor, OnPartition};
use blixard_model::settings::{DataSettings, Rollout};
use blixard_model::{
    CertificateSerial, ClosureRef, Definition, GenerationNumber, RequestId, Sha256Hash, StorePath, VmId,
};
use prost::Message as _;

use super::*;
use crate::envelope::ENVELOPE_VERSION;
use crate::{Encoding, decode_envelope, encode_envelope, encode_envelope_as, v1};

fn vm() -> VmId {
    "shop/web-1".parse().unwrap()
}

fn store_path(name: &str) -> StorePath {
    format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-{name}").parse().unwrap()
}

fn definition(vm: &str, name: &str, spec: Definition) -> VmDefinition {
    let (nar_hash, closure_digest) = (Sha256Hash::of(b"nar"), Sha256Hash::of(b"closure"));
    let (path_count, nar_size) = (u64::MAX, u64::MAX);
    VmDefinition {
        vm: vm.parse().unwrap(),
        drv: store_path(&format!("{}.drv", &name[..name.len().min(207)])),
        system: "x86_64-linux".to_owned(),
        closure: ClosureRef { root: store_path(name), nar_hash, closure_digest, path_count, nar_size },
        spec,
    }
}

fn rich_spec() -> Definition {
    let mut spec = Definition::minimal(4, 2048);
    spec.tenant = "shop".parse().unwrap();
    spec.notify = true;
    spec.placement.on_partition = OnPartition::Keep;
    spec.placement.priority = -7;
    spec.health.checks = vec![
        CheckTarget::Http {
            address: "[fd00::2]:80".to_owned(),
            path: "/healthz?a=\"b\"".to_owned(),
            host: None,
        }
        .into(),
    ];
    spec.labels.insert("ä/\u{0}".to_owned(), "\u{1f980}".to_owned());
    spec
}

fn deploy(take_over: TakeOver, vms: Vec<VmDefinition>) -> Command {
    let source = "git+https://example.org/machines?dir=ä".parse().unwrap();
    let builder = Some(BuilderSignature { node: NodeId(2), signature: [9; 64] });
    let base_revision = Some(Revision(u64::MAX));
    let (deployment, named) = (DeploymentId([3; 16]), None);
    Command::Deploy(Deploy {
        deployment,
        source,
        named,
        take_over,
        vms,
        builder,
        base_revision,
        rollout: DeployRollout::default(),
    })
}

fn remember(attributes: Vec<&str>) -> Command {
    let vm = |attribute: &str| CachedVm {
        data: DataSettings::default(),
        guarded_paths: [].into(),
        attribute: attribute.to_owned(),
        drv: store_path("runner.drv"),
        out: store_path("runner"),
        system: "x86_64-linux".to_owned(),
        spec: Sha256Hash::of(attribute.as_bytes()),
        rollout: Rollout { replicas: (attribute == "web").then_some(3), ..Rollout::default() },
    };
    let key = EvaluationKey(Sha256Hash::of(b"key"));
    let names = || attributes.iter().map(|name| format!("{name}-machine")).collect();
    // The configuration names of some flakes are unknown.
    let configurations = (!attributes.is_empty()).then(names);
    let on_failure = if attributes.is_empty() { OnFailure::RevertVm } else { OnFailure::RevertAll };
    let vms = attributes.into_iter().map(vm).collect();
    Command::CacheEvaluation(CacheEvaluation { key, vms, configurations, name: None, on_failure })
}

fn reports() -> Vec<VmReport> {
    let generation = GenerationNumber(3);
    let health = |health| VmReport::Running { generation, health };
    let reason = || "no answer: \u{1f980}\n".to_owned();
    vec![
        VmReport::Starting { generation },
        health(HealthStatus::Pending),
        health(HealthStatus::Healthy),
        health(HealthStatus::Unhealthy { reason: reason().into() }),
        health(HealthStatus::Unhealthy { reason: "".into() }),
        VmReport::Stopped,
        VmReport::FilesGone,
        VmReport::VolumeGone { volume: "data".parse().unwrap() },
        VmReport::Failed { generation: GenerationNumber(0), reason: reason().into() },
        VmReport::HostFailed { generation, reason: reason().into() },
        VmReport::Prefetched { generation, last_error: Some(reason()) },
        VmReport::Preparing { generation, last_error: None },
        VmReport::Preparing { generation, last_error: Some(reason()) },
    ]
}

fn membership() -> Vec<Command> {
    let node = NodeId(u64::MAX);
    let hash = |text: &str| Sha256Hash::of(text.as_bytes());
    let admit = |roles: &[Role], address: Option<&str>| {
        MembershipCommand::AdmitNode(AdmitNode {
            rejoins: Some(NodeId(2)),
            token: hash("token"),
            key: hash("key"),
            name: "beta".parse().unwrap(),
            roles: roles.iter().copied().collect(),
            address: address.map(|address| address.parse().unwrap()),
        })
    };
    let report = |report| MembershipCommand::ReportRotation { node, fingerprint: hash("ca"), report };
    let all = vec![
        MembershipCommand::AdoptAuthority { fingerprint: hash("ca") },
        MembershipCommand::SetAddress { node, address: "[fd00::1]:1".parse().unwrap() },
        MembershipCommand::CreateToken {
            token: hash("token"),
            roles: [Role::Builder].into(),
            ttl_ms: 0,
            name: None,
        },
        admit(&[Role::Server, Role::Host], Some("n2:7440")),
        admit(&[], None),
        MembershipCommand::CertifyNode { node, shown: None },
        MembershipCommand::CertifyNode { node, shown: Some(CertificateSerial(u64::MAX)) },
        MembershipCommand::RemoveNode { node: NodeId(0) },
        MembershipCommand::ForgetNode { node },
        MembershipCommand::RevokeToken { token: hash("token") },
        MembershipCommand::BeginRotation { root: vec![1, 2], origin: node, restart: true },
        report(RotationReport::Trusts { key: hash("key"), shown: CertificateSerial(3) }),
        report(RotationReport::Switched),
        report(RotationReport::Retired),
    ];
    let (revision, digest) = (Revision(u64::MAX), hash("state"));
    let audits = [StateMachineVersion::UNNUMBERED, StateMachineVersion(u32::MAX)]
        .map(|machine_version| Command::CheckDigest { revision, digest, machine_version });
    let know = Command::AnnounceVersion { node, newest: StateMachineVersion(2) };
    all.into_iter().map(Command::Membership).chain(audits).chain([know]).collect()
}

fn facts(cpus: u32, kvm: bool) -> NodeFacts {
    NodeFacts {
        cpu: "cpu".to_owned(),
        has_ceph: true,
        cpus,
        memory_mib: u64::MAX,
        system: "aarch64-linux".to_owned(),
        kvm,
        kernel: "6.12".to_owned(),
        version: String::new(),
        disk_mib: kvm.then_some(7),
        hypervisors: [Hypervisor::Qemu, Hypervisor::CloudHypervisor].into(),
        nix_version: "2.26".to_owned(),
        policy: HostPolicy {
            labels: [("zone".to_owned(), "a".to_owned())].into(),
            cpu_overcommit: 2,
            tenants: ["shop".parse().unwrap()].into(),
            hypervisors: [Hypervisor::Qemu].into(),
            sharing: Sharing {
                virtiofs: kvm,
                directories: [
                    ("/srv/media".to_owned(), DirectoryUse::Read),
                    ("/srv/work".to_owned(), DirectoryUse::Write),
                ]
                .into(),
            },
            devices: ["0000:01:00.0".to_owned()].into(),
        },
        machine_version: StateMachineVersion::V9,
        restart_lease_ms: 120_000,
        shared: [
            ("media".parse().unwrap(), SharedStorage::Fenced),
            ("more".parse().unwrap(), SharedStorage::Unfenced),
        ]
        .into(),
    }
}

/// Returns every command with every variant of its fields, including zeros, which protobuf omits.
fn commands() -> Vec<Command> {
    let (node, daemon, vm) = (NodeId(2), DaemonId([5; 16]), vm());
    let register = |roles: &[Role]| Command::RegisterNode {
        node,
        name: "alpha".parse().unwrap(),
        roles: roles.iter().copied().collect(),
    };
    let session = |boot: &str, facts| Command::OpenSession {
        node,
        daemon,
        boot: boot.to_owned(),
        facts: Box::new(facts),
    };
    let delete = |files, source: Option<&str>, base_revision: Option<u64>| {
        let source = source.map(|source| source.parse().unwrap());
        Command::DeleteVm { vm: vm.clone(), files, source, base_revision: base_revision.map(Revision) }
    };
    let report = |report| {
        let (sequence, epoch) = (u64::MAX, Epoch(u64::MAX));
        Command::Report { node, daemon, sequence, vm: vm.clone(), epoch, report }
    };
    let mut all = vec![
        Command::InitCluster {
            cluster: ClusterId([0; 16]),
            machine_version: StateMachineVersion::UNNUMBERED,
        },
        Command::InitCluster { cluster: ClusterId([7; 16]), machine_version: StateMachineVersion(3) },
        register(&[]),
        Command::SetNodeKey { node, key: NodeKey([8; 32]) },
        Command::ForgetGenerations { keep: 3 },
        register(&[Role::Server]),
        register(&[Role::Server, Role::Host, Role::Builder]),
        session("boot", facts(u32::MAX, true)),
        session("", facts(0, false)),
        deploy(TakeOver::Refuse, vec![]),
        deploy(TakeOver::Allow, vec![definition("shop/web", "runner", rich_spec())]),
        deploy(
            TakeOver::Refuse,
            vec![
                definition("b", "runner-b", Definition::minimal(1, 16)),
                definition("a", "runner-a", Definition::minimal(1, 16)),
            ],
        ),
        Command::Place { vm: vm.clone(), node: NodeId(0), epoch: Epoch(0) },
        Command::Place { vm: vm.clone(), node, epoch: Epoch(1) },
        Command::SetDesired { vm: vm.clone(), desired: Desired::Running },
        Command::SetDesired { vm: vm.clone(), desired: Desired::Stopped },
        delete(Files::Keep, None, None),
        delete(Files::Discard, None, None),
        delete(Files::Keep, Some("path:/infra"), None),
        delete(Files::Keep, Some("path:/infra"), Some(0)),
        remember(vec![]),
        remember(vec!["web", "ä b"]),
        Command::RestartVm { vm: vm.clone() },
        Command::KillVm { vm: vm.clone() },
        Command::MoveVm { vm: vm.clone(), epoch: Epoch(4) },
    ];
    all.extend(reports().into_iter().map(report));
    all.push(Command::Fence(FenceCommand::DeclareLost { node: NodeId(2) }));
    let volume = |volume| Command::Volume(VolumeCommand::Forget { vm: vm.clone(), volume });
    all.extend([volume(None), volume(Some("data".parse().unwrap()))]);
    for instance in [None, Some(Epoch(7))] {
        let volume = "shop/db:data".parse().unwrap();
        all.push(Command::Volume(VolumeCommand::Delete { volume, instance }));
    }
    let moves = vec![(vm.clone(), Epoch(3)), ("b".parse().unwrap(), Epoch(9))];
    all.extend(
        [
            PlacementCommand::Rebalance { moves, max_parallel: 2 },
            PlacementCommand::Rebalance { moves: vec![], max_parallel: 0 },
            PlacementCommand::EndRebalance,
            PlacementCommand::SetPreemption { preemption: Preemption::On },
            PlacementCommand::SetPreemption { preemption: Preemption::Off },
            PlacementCommand::SetStandby { vm: vm.clone(), epoch: Epoch(4), node: Some(NodeId(2)) },
            PlacementCommand::SetStandby { vm: vm.clone(), epoch: Epoch(4), node: None },
            PlacementCommand::Preempt { vm: vm.clone(), epoch: Epoch(4), by: "b".parse().unwrap() },
        ]
        .map(Command::Placement),
    );
    all.extend(membership());
    let enable = NetworkCommand::Enable { range: "172.20.0.0/24".parse().unwrap() };
    let tunnel = NetworkCommand::AnnounceTunnel { node: NodeId(2), key: "key".to_owned(), port: u16::MAX };
    let network = NetworkCommand::Report { node: NodeId(2), report: crate::network::example_report() };
    all.extend([enable, tunnel, network].map(Command::Network));
    all.extend(super::secret::examples().map(Command::Secret));
    all.extend(super::access::examples().map(Command::Access));
    all.extend(super::task::examples().map(Command::Task));
    let rollouts = [
        RolloutCommand::Advance,
        RolloutCommand::Control { deployment: 4, control: Control::Abort },
        RolloutCommand::Rollback { to: Some(3) },
        RolloutCommand::RollbackVm { vm: "web".parse().unwrap(), generation: None },
    ];
    all.extend(rollouts.map(Command::Rollout));
    all.extend(version_10_commands(&all));
    all
}

fn version_10_commands(others: &[Command]) -> Vec<Command> {
    let deploys = others
        .iter()
        .filter_map(|command| if let Command::Deploy(deploy) = command { Some(deploy) } else { None });
    let failed = blixard_core::model::command::DataCommand::EndClusterBackup(Err("full".to_owned()));
    let renew = blixard_core::model::command::IngressCommand::Renew { domain: "a.test".parse().unwrap() };
    let stale = blixard_core::model::StaleEvaluation {
        source: "path:/flake".parse().unwrap(),
        name: "web".to_owned(),
        at: blixard_core::time::UnixMillis(7),
    };
    let others = [
        Command::Data(failed),
        Command::Ingress(renew),
        Command::Automation(blixard_core::model::command::AutomationCommand::Control {
            name: "infra".parse().unwrap(),
            control: blixard_core::model::command::GitopsControl::Pause,
        }),
        Command::StaleEvaluation { stale, is_resolved: true },
    ];
    deploys.cloned().map(Command::Rehearse).chain(others).collect()
}

pub(crate) fn envelope(command: Command) -> Envelope {
    Envelope { request: RequestId([9; 16]), at: UnixMillis(1_700_000_000_000), by: None, command }
}

/// Distinguishes the kinds of commands that have a protobuf form.
fn kind(command: &Command) -> String {
    match command {
        Command::Network(command) => format!("network {:?}", discriminant(command)),
        Command::Membership(command) => format!("membership {:?}", discriminant(command)),
        _ => format!("{:?}", discriminant(command)),
    }
}

#[test]
fn every_command_round_trips() {
    let commands = commands();
    let kinds: std::collections::BTreeSet<_> = commands.iter().map(kind).collect();
    assert_eq!(kinds.len(), 41);
    for command in commands {
        let envelope = envelope(command);
        let bytes = encode_envelope(&envelope).unwrap();
        assert_eq!(decode_envelope(&bytes).as_ref(), Ok(&envelope));
        let newer = encode_envelope_as(&envelope, Encoding::Current).unwrap();
        assert_eq!(decode_envelope(&newer).as_ref(), Ok(&envelope));
        assert_eq!(encode_envelope(&envelope).unwrap(), bytes, "the encoding must be deterministic");
    }
}

/// Returns the decoder's error for a valid message after `change` is applied to it.
fn refused(change: impl FnOnce(&mut v1::Envelope)) -> String {
    let place = Command::Place { vm: vm(), node: NodeId(1), epoch: Epoch(1) };
    let bytes = encode_envelope(&envelope(place)).unwrap();
    let mut message = v1::Envelope::decode(bytes.as_slice()).unwrap();
    change(&mut message);
    decode_envelope(&message.encode_to_vec()).unwrap_err().to_string()
}

#[test]
fn decode_error_names_unknown_or_invalid_field() {
    let mut errors = vec![
        refused(|message| message.version = 0),
        refused(|message| message.version = ENVELOPE_VERSION + 1),
        refused(|message| message.command = None),
        refused(|message| message.request_id = bytes::Bytes::from_static(b"short")),
    ];
    let vms = ["", "Web", "a/b/c", "../etc", "a/..", "web "];
    errors.extend(vms.map(|vm| {
        refused(|message| {
            message.command = Some(envelope::Command::DeleteVm(envelope::DeleteVm {
                vm: vm.to_owned(),
                ..Default::default()
            }));
        })
    }));
    errors.extend([0, 3, -1].map(|desired| {
        let vm = "web".to_owned();
        let set = envelope::SetDesired { vm, desired };
        refused(|message| message.command = Some(envelope::Command::SetDesired(set)))
    }));
    let register = envelope::RegisterNode { node: 1, name: "alpha".to_owned(), roles: vec![1, 9] };
    errors.push(refused(|message| message.command = Some(envelope::Command::RegisterNode(register))));
    insta::assert_snapshot!(errors.join("\n"), @r#"
    envelope: unsupported version 0; this server reads versions 1 to 2
    envelope: unsupported version 3; this server reads versions 1 to 2
    command: unknown to this server
    request_id: expected 16 bytes, got 5
    vm: the VM name is empty; it must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    vm: the VM name "Web" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    vm: "a/b/c" is not a valid VM name: expected `name` or `tenant/name`; each name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    vm: the tenant name ".." must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    vm: the VM name ".." must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    vm: the VM name "web " must be lower-case letters, digits and `-`, beginning and ending with a letter or digit
    desired: unknown value 0
    desired: unknown value 3
    desired: unknown value -1
    roles: unknown role 9
    "#);
}

#[test]
fn deployment_with_missing_or_malformed_field_is_rejected() {
    type Change = fn(&mut envelope::VmDefinition);
    let refused = |change: Change| {
        let vms = vec![definition("web", "runner", Definition::minimal(1, 16))];
        let Command::Deploy(deploy) = deploy(TakeOver::Refuse, vms) else { panic!() };
        let mut message = deploy_to(&deploy).unwrap();
        change(&mut message.vms[0]);
        deploy_from(message).unwrap_err().field
    };
    let cases: [(Change, &str); 9] = [
        (|vm| vm.vm.push('/'), "vm"),
        (|vm| vm.drv = "/etc/passwd".to_owned(), "drv"),
        (|vm| vm.closure = None, "closure"),
        (|vm| vm.closure.as_mut().unwrap().root.push_str("/../x"), "closure.root"),
        (|vm| vm.closure.as_mut().unwrap().nar_hash.truncate(31), "closure.nar_hash"),
        (|vm| vm.closure.as_mut().unwrap().closure_digest.clear(), "closure.closure_digest"),
        (|vm| vm.spec.clear(), "spec"),
        (|vm| vm.spec = vm.spec.replace("\"memoryMib\":16", "\"memoryMib\":15"), "spec"),
        (|vm| vm.spec = vm.spec.replacen('{', "{\"unknown\":1,", 1), "spec"),
    ];
    for (change, field) in cases {
        assert_eq!(refused(change), field);
    }
}

/// Stored logs have these names, so only an addition may change the snapshot.
#[test]
fn commands_keep_their_json() {
    let lines: Vec<_> = commands().iter().map(|command| serde_json::to_string(command).unwrap()).collect();
    insta::assert_snapshot!(lines.join("\n"));
}
