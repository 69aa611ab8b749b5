//! Round-trip tests for heartbeats, grants and reports.

use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::fencing::assignment::Expectations;
use blixard_core::fencing::assignment::data::DataOrders;
use blixard_core::model::command::Command;
use blixard_core::model::{Diagnosis, HealthStatus, HostPolicy, SharedStorage};
use blixard_model::{ClosureRef, Definition, FailureCause, FailureReason, Sha256Hash};
use prost::Message;

use super::*;
use crate::legacy::tests::envelope;
use crate::{decode_envelope, encode_envelope_as};

/// Encodes a message to bytes and decodes it again.
fn wire<M: Message + Default>(message: &M) -> M {
    M::decode(message.encode_to_vec().as_slice()).unwrap()
}

fn hello() -> Hello {
    let facts = NodeFacts {
        cpu: "cpu".to_owned(),
        has_ceph: true,
        cpus: 4,
        memory_mib: 16_384,
        system: "x86_64-linux".to_owned(),
        kvm: true,
        kernel: "6.12".to_owned(),
        version: "0.1.0".to_owned(),
        disk_mib: Some(100),
        hypervisors: [].into(),
        nix_version: String::new(),
        policy: HostPolicy::default(),
        shared: [("media".parse().unwrap(), SharedStorage::Fenced)].into(),
        machine_version: SUPPORTED_VERSIONS.newest,
        restart_lease_ms: 120_000,
    };
    Hello { node: NodeId(2), daemon: DaemonId([5; 16]), boot: "boot".to_owned(), facts }
}

fn vm(text: &str) -> VmId {
    text.parse().unwrap()
}

fn volume(name: &str, epoch: u64, made: Creation) -> (VolumeName, VolumeInstance) {
    (name.parse().unwrap(), VolumeInstance { epoch: Epoch(epoch), made, rbd: None })
}

fn run(epoch: u64) -> Assignment {
    let root = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner".parse().unwrap();
    let (nar_hash, closure_digest) = (Sha256Hash::of(b"nar"), Sha256Hash::of(b"closure"));
    let closure = ClosureRef { root, nar_hash, closure_digest, path_count: 3, nar_size: 0 };
    let run = RunIntent {
        continues: None,
        expectations: Some(Expectations {
            ports: [80, 443].into(),
            required: [80].into(),
            is_proven: true,
            check_options: serde_json::from_str(r#"{"1": {"headers": {"a": "b"}, "status": 204}}"#).unwrap(),
            reports_redirects: true,
        }),
        generation: GenerationNumber(7),
        closure,
        spec: Definition::minimal(2, 512),
        orders: blixard_model::StartOrders::default(),
        sources: vec![NodeId(3)],
        volumes: [volume("data", 2, Creation::Reserved), volume("more", 1, Creation::Created)].into(),
        network: Attachment::None,
    };
    Assignment { epoch: Epoch(epoch), intent: Intent::Run(Box::new(run)) }
}

fn unreadable(epoch: u64, generation: Option<u64>, reason: &str) -> Assignment {
    let (generation, reason) = (generation.map(GenerationNumber), reason.to_owned());
    Assignment { epoch: Epoch(epoch), intent: Intent::Unreadable(Unreadable { generation, reason }) }
}

fn copy(of: Option<Assignment>) -> StandbyCopy {
    let lacks = of.and_then(|of| match of.intent {
        Intent::Run(run) => Some(Box::new(run.wanted())),
        Intent::Receive(_) | Intent::Stop | Intent::Kill | Intent::Unreadable(_) => None,
    });
    StandbyCopy { epoch: Epoch(8), retained: [6, 7].map(GenerationNumber).into(), lacks }
}

#[test]
fn unreadable_data_orders_do_not_fail_the_grant() {
    let encoded = v1::AssignmentSet {
        data: r#"{"moves": {}}"#.to_owned(),
        ..set_to(&set(), Encoding::Legacy).unwrap()
    };
    let decoded = set_from(encoded).unwrap();
    assert!(decoded.data.is_unreadable);
    assert_eq!(decoded.assignments, set().assignments);
}

fn set() -> AssignmentSet {
    let stop = Assignment { epoch: Epoch(0), intent: Intent::Stop };
    let generations = |numbers: &[u64]| numbers.iter().copied().map(GenerationNumber).collect();
    AssignmentSet {
        names: [].into(),
        assignments: BTreeMap::from([(vm("web"), run(1)), (vm("shop/web"), run(u64::MAX)), (vm("db"), stop)]),
        retained: BTreeMap::from([(vm("web"), generations(&[6, 7])), (vm("old"), generations(&[]))]),
        copies: BTreeMap::from([(vm("copied"), copy(None)), (vm("wanted"), copy(Some(run(1))))]),
        discarded: BTreeMap::from([(vm("gone"), Epoch(4))]),
        deleted_volumes: [(vm("old"), [("data".parse().unwrap(), Epoch(3))].into())].into(),
        deployments: [(vm("web"), DeploymentId([7; 16]))].into(),
        data: Box::new(DataOrders { backed_up: [vm("db")].into(), ..DataOrders::default() }),
    }
}

fn grant(lease_ms: Option<u64>, content: GrantContent) -> Grant {
    let (incarnation, revision) = (Incarnation(2), Revision(99));
    let pace = HostTimings { heartbeat_ms: 300, grace_ms: 500, restart_lease_ms: 9000 };
    Grant { n: 5, term: 3, incarnation, revision, lease_ms, pace, content }
}

#[test]
fn hello_round_trips() {
    assert_eq!(decode_hello(wire(&encode_hello(&hello()))), Ok(hello()));
}

#[test]
fn heartbeat_round_trips_with_sender_from_hello() {
    let running = RunningVm { vm: vm("shop/web"), epoch: Epoch(4), generation: GenerationNumber(7) };
    for (running, holds) in [
        (vec![], None),
        (vec![running.clone()], Some((Incarnation(2), Revision(99)))),
        (vec![running.clone(), RunningVm { vm: vm("db"), ..running }], Some((Incarnation(0), Revision(0)))),
    ] {
        let Hello { node, daemon, boot, .. } = hello();
        let fenced_by = holds.map(|(_, revision)| revision);
        let heartbeat = Heartbeat {
            node,
            boot,
            daemon,
            n: u64::MAX,
            running,
            holds,
            fenced_by,
            stopping: holds.is_some(),
            voids_earlier: holds.is_some(),
        };
        assert_eq!(decode_heartbeat(&hello(), wire(&encode_heartbeat(&heartbeat))), Ok(heartbeat));
    }
}

#[test]
fn grant_round_trips_and_distinguishes_absent_from_zero_lease() {
    for lease_ms in [None, Some(0), Some(6000)] {
        for content in [
            GrantContent::Unchanged,
            GrantContent::Whole(AssignmentSet::default()),
            GrantContent::Whole(set()),
        ] {
            let grant = grant(lease_ms, content);
            for encoding in [Encoding::Legacy, Encoding::Current] {
                assert_eq!(decode_grant(wire(&encode_grant(&grant, encoding).unwrap())).as_ref(), Ok(&grant));
            }
        }
    }
}

#[test]
fn report_round_trips() {
    let generation = GenerationNumber(7);
    let unhealthy = HealthStatus::Unhealthy { reason: "no answer".into() };
    for report in [
        VmReport::Fetching { generation },
        VmReport::Starting { generation },
        VmReport::Running { generation, health: HealthStatus::Pending },
        VmReport::Running { generation, health: HealthStatus::Healthy },
        VmReport::Running { generation, health: unhealthy },
        VmReport::Stopped,
        VmReport::FilesGone,
        VmReport::VolumeGone { volume: "data".parse().unwrap() },
        VmReport::Failed { generation, reason: "boom".into() },
        VmReport::HostFailed { generation, reason: "boom".into() },
        VmReport::Diagnosed {
            generation,
            diagnosis: Box::new(Diagnosis {
                open_ports: [80].into(),
                closed_ports: [(81, "refused".to_owned())].into(),
                units: Some("units".to_owned()),
                root: Some("root".to_owned()),
                is_recovering: true,
                redirected_check: Some("/up".to_owned()),
                has_unkept_files: true,
            }),
        },
        VmReport::Prefetched { generation, last_error: None },
        VmReport::Prefetched { generation, last_error: Some("n2 is unreachable".to_owned()) },
        VmReport::Preparing { generation, last_error: None },
        VmReport::Preparing { generation, last_error: Some("n2 is unreachable".to_owned()) },
    ] {
        let report = HostReport { sequence: 3, vm: vm("shop/web"), epoch: Epoch(4), report };
        assert_eq!(decode_host_report(wire(&encode_host_report(&report))), Ok(report));
    }
}

#[test]
fn cause_of_a_failure_reaches_only_a_log_of_version_13() {
    let reason = FailureReason::new(FailureCause::Exited(3), "ended");
    let report = VmReport::Failed { generation: GenerationNumber(7), reason };
    let sent = HostReport { sequence: 3, vm: vm("shop/web"), epoch: Epoch(4), report };
    let HostReport { sequence, vm, epoch, report } =
        decode_host_report(wire(&encode_host_report(&sent))).unwrap();
    let command = Command::Report { node: NodeId(2), daemon: DaemonId([1; 16]), sequence, vm, epoch, report };
    let logged = [Encoding::Legacy, Encoding::Current].map(|encoding| {
        let bytes = encode_envelope_as(&envelope(command.clone()), encoding).unwrap();
        let Command::Report { mut report, .. } = decode_envelope(&bytes).unwrap().command else { panic!() };
        report.failure_mut().unwrap().exit_status()
    });
    assert_eq!(logged, [None, Some(3)]);
}

#[test]
fn empty_messages_are_not_treated_as_instructions() {
    // A grant without content must not decode as an empty assignment set, which would stop every VM on the host.
    assert_eq!(decode_grant(v1::Grant::default()), Err(ConvertError::missing("content")));
    let without_intent =
        v1::Assignment { instance_of: String::new(), vm: "web".to_owned(), epoch: 1, intent: None };
    let set = v1::AssignmentSet { assignments: vec![without_intent], retained: vec![], ..Default::default() };
    let grant = v1::Grant { content: Some(grant::Content::Whole(set)), ..v1::Grant::default() };
    let GrantContent::Whole(set) = decode_grant(grant).unwrap().content else { panic!() };
    // A missing intent means neither "run" nor "stop".
    assert_eq!(set.assignments[&vm("web")], unreadable(1, None, "intent: is missing"));
    let report = v1::Report { vm: "web".to_owned(), ..v1::Report::default() };
    assert_eq!(decode_host_report(report), Err(ConvertError::missing("report")));
    assert!(decode_hello(v1::Hello::default()).is_err());
}

#[test]
fn unknown_health_value_is_rejected() {
    for health in [0, 4, -1] {
        let running = v1::vm_report::Running { generation: 1, health, reason: String::new() };
        let report =
            v1::VmReport { report: Some(v1::vm_report::Report::Running(running)), failure_cause: None };
        let report = v1::Report { vm: "web".to_owned(), report: Some(report), ..v1::Report::default() };
        assert_eq!(decode_host_report(report).unwrap_err().field, "health");
    }
}

#[test]
fn grant_with_invalid_vm_name_is_rejected_entirely() {
    type Change = fn(&mut v1::AssignmentSet);
    let cases: [(Change, &str); 3] = [
        (|set| set.assignments[0].vm = "../etc".to_owned(), "vm"),
        (|set| set.retained[0].vm.clear(), "vm"),
        (|set| set.discarded[0].vm.clear(), "vm"),
    ];
    for (change, field) in cases {
        let mut message = encode_grant(&grant(None, GrantContent::Whole(set())), Encoding::Legacy).unwrap();
        let Some(grant::Content::Whole(set)) = &mut message.content else { panic!() };
        change(set);
        assert_eq!(decode_grant(message).unwrap_err().field, field);
    }
}

#[test]
fn unreadable_assignment_affects_only_its_vm() {
    type Change = fn(&mut assignment::Run);
    let cases: [(Change, &str); 3] = [
        (|run| run.spec = "{}".to_owned(), "spec: "),
        (|run| run.closure = None, "closure: is missing"),
        (|run| run.volumes[0].name = "../etc".to_owned(), "volume: "),
    ];
    for (change, problem) in cases {
        let mut message =
            encode_grant(&grant(Some(6000), GrantContent::Whole(set())), Encoding::Legacy).unwrap();
        let Some(grant::Content::Whole(sent)) = &mut message.content else { panic!() };
        let of_web = sent.assignments.iter_mut().find(|entry| entry.vm == vm("web").to_string()).unwrap();
        let Some(assignment::Intent::Run(run)) = &mut of_web.intent else { panic!() };
        change(run);
        let GrantContent::Whole(mut read) = decode_grant(message).unwrap().content else { panic!() };
        let web = read.assignments.remove(&vm("web")).unwrap();
        let Intent::Unreadable(Unreadable { reason, .. }) = &web.intent else { panic!("{web:?}") };
        assert!(reason.starts_with(problem), "{reason}");
        assert_eq!(web, unreadable(1, Some(7), reason));
        let mut others = set();
        others.assignments.remove(&vm("web"));
        assert_eq!(read, others);
    }
}

#[test]
fn unreadable_standby_copy_is_retained_but_not_prefetched() {
    let mut message = encode_grant(&grant(None, GrantContent::Whole(set())), Encoding::Legacy).unwrap();
    let Some(grant::Content::Whole(sent)) = &mut message.content else { panic!() };
    for lacks in sent.copies.iter_mut().filter_map(|copy| copy.lacks.as_mut()) {
        lacks.closure = None;
    }
    let GrantContent::Whole(read) = decode_grant(message).unwrap().content else { panic!() };
    assert_eq!(read.copies[&vm("wanted")], copy(None));
}

#[test]
fn network_attachment_round_trips() {
    let range = "10.213.0.0/16".parse().unwrap();
    let cluster = Attachment::Cluster { address: "10.213.1.2".parse().unwrap(), range };
    for attachment in [cluster, Attachment::Lan { mac: [2, 1, 2, 3, 4, 5] }] {
        assert_eq!(attachment_from(attachment_to(attachment).unwrap()), Ok(attachment));
    }
}

#[test]
fn only_an_older_host_gets_orders_as_labels() {
    let Intent::Run(mut run) = run(1).intent else { panic!() };
    let switch =
        blixard_model::SwitchOrder { boot_key: "key".to_owned(), may_switch: true, is_proven: false };
    run.orders = blixard_model::StartOrders { switch: Some(switch), awaits_snapshot: true };
    run.spec.runner.lacks_qmp = true;
    let older = run_to(&run, Encoding::Legacy).unwrap();
    let labels = r#""labels":{"blixard/awaits-snapshot":"true","blixard/boot-key":"key","blixard/no-qmp":"true","blixard/switch-proven":"false"}"#;
    assert!(older.spec.contains(labels) && older.definition.is_empty(), "{older:?}");
    let newer = run_to(&run, Encoding::Current).unwrap();
    assert!(newer.spec.is_empty() && !newer.definition.contains("blixard/"), "{newer:?}");
    for message in [older, newer] {
        assert_eq!(run_from(message).unwrap(), *run);
    }
}
