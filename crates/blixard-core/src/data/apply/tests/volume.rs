//! Local volumes: their location, their size and their deletion.

use std::assert_matches;

use blixard_model::definition::{Definition, VolumeKind};
use blixard_model::{Epoch, GenerationNumber, NodeId, VolumeId};

use crate::apply::tests::{host_failure, no_room_on_n1};
use crate::fencing::assignment::{Intent, VolumeInstance, assignments_of};
use crate::fixture::{
    Cluster, daemon, definition, delete, delete_volume, deploy, desired, discard, facts, failed,
    forget_volumes, lost, place, register, report, report_of, running, session, spec, starting, vm, volume,
    volume_gone,
};
use crate::model::command::{Command, MembershipCommand, Outcome, VolumeCommand};
use crate::model::rejection::{MembershipRejection, Rejection, VolumeRejection};
use crate::model::{
    Creation, Desired, HealthStatus, NodeFacts, Resource, Role, SharedStorage, Shortage, Usage, VmReport,
    VolumeDisposition,
};
use crate::scheduler::explain::explain;
use crate::scheduler::plan;
use crate::vm::state::pending::{RefusalReason, WaitingOn};

fn with(volumes: &[(&str, u64, VolumeKind)]) -> Definition {
    let mut spec = spec(100);
    spec.disks = volumes.iter().map(|&(name, size_mib, kind)| volume(name, size_mib, kind)).collect();
    spec
}

fn local(size_mib: u64) -> Definition {
    with(&[("data", size_mib, VolumeKind::Local)])
}

fn disk(mib: u64) -> NodeFacts {
    NodeFacts { disk_mib: Some(mib), ..facts(1000) }
}

/// Hosts 1 and 2 with 1000 MiB of disk each.
fn hosts() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for node in [1, 2] {
        cluster.ok(session(node, 1, disk(1000)));
    }
    cluster
}

/// A VM that runs on host 1 with a volume of 100 MiB.
fn scene() -> Cluster {
    let mut cluster = hosts();
    cluster.deploy_running("db", 1, local(100));
    cluster
}

fn id(text: &str) -> VolumeId {
    text.parse().unwrap()
}

fn stop(cluster: &mut Cluster, epoch: u64) {
    cluster.ok(desired("db", Desired::Stopped));
    cluster.ok(report(1, "db", epoch, VmReport::Stopped));
}

#[track_caller]
fn record(cluster: &Cluster, text: &str) -> crate::model::Volume {
    let id = id(text);
    cluster.state.volumes[&id.vm][&id.name].clone()
}

#[track_caller]
fn refused(outcome: Result<Outcome, Rejection>) -> VolumeRejection {
    match outcome {
        Err(Rejection::Volume(refused)) => refused,
        other => panic!("{other:?}"),
    }
}

#[test]
fn placement_reserves_volume_and_first_run_creates_it() {
    let mut cluster = hosts();
    cluster.deploy("db", "a", local(100));
    assert!(cluster.state.volumes.is_empty(), "a deployment creates no volume");
    cluster.ok(place("db", 2, 1));
    let reserved = record(&cluster, "db:data");
    assert_eq!((reserved.node, reserved.instance, reserved.made), (NodeId(2), Epoch(1), Creation::Reserved));
    let Intent::Run(run) = cluster.intent_on(2, "db") else { panic!("the VM does not run") };
    let instance = VolumeInstance { epoch: Epoch(1), made: Creation::Reserved, rbd: None };
    assert_eq!(run.volumes, [("data".parse().unwrap(), instance)].into());
    cluster.ok(report(2, "db", 1, running(1, HealthStatus::Pending)));
    assert_eq!(record(&cluster, "db:data").made, Creation::Created);
    // Later placements reuse the instance.
    cluster.ok(report(2, "db", 1, VmReport::Stopped));
    cluster.ok(place("db", 2, 2));
    assert_eq!(record(&cluster, "db:data").instance, Epoch(1));
}

#[test]
fn volume_pins_vm_even_to_lost_host() {
    let mut cluster = scene();
    cluster.ok(lost(1));
    let elsewhere = refused(cluster.apply(place("db", 2, 2)));
    assert_eq!(
        elsewhere.to_string(),
        "volume default/db:data is on node 1, so VM default/db cannot be placed on node 2"
    );
    let waiting = plan(&cluster.state, cluster.at).waiting.remove(&vm("db")).unwrap();
    assert_eq!(
        waiting.to_string(),
        "the VM's volume data is on n1, which is not eligible: the host is lost; if that host does not return, \
         run `blixard backup restore default/db` (if it has a backup), or start without the data after \
         `blixard volume forget default/db:data`"
    );
    let explained = explain(&cluster.state, &vm("db"), cluster.at).unwrap();
    assert_eq!(explained.best, None);
    let other = explained.verdicts.iter().find(|verdict| verdict.node == NodeId(2)).unwrap();
    let host = "n1".to_owned();
    let reason = RefusalReason::VolumeElsewhere { volume: "data".parse().unwrap(), host };
    assert_eq!(other.result, Err(reason));
    // When the host returns, the VM runs there again with the same instance.
    cluster.ok(crate::fixture::back(1));
    assert_eq!(plan(&cluster.state, cluster.at).placements[0].node, NodeId(1));
    cluster.ok(place("db", 1, 2));
    assert_eq!(record(&cluster, "db:data").instance, Epoch(1));
}

#[test]
fn unrequested_volume_gone_report_is_rejected() {
    let mut cluster = scene();
    let before = record(&cluster, "db:data");
    let epoch = Epoch(1);
    let refusal = Rejection::OtherEpoch { vm: vm("db"), node: NodeId(1), epoch };
    assert_eq!(cluster.apply(volume_gone(1, "db", "data", 1)), Err(refusal.clone()));
    stop(&mut cluster, 1);
    assert_eq!(cluster.apply(volume_gone(1, "db", "data", 1)), Err(refusal));
    assert_eq!(record(&cluster, "db:data"), before);
}

#[test]
fn volume_of_stopping_vm_cannot_be_deleted() {
    let mut cluster = scene();
    cluster.ok(desired("db", Desired::Stopped));
    let in_use = refused(cluster.apply(delete_volume("db:data")));
    assert_matches!(in_use, VolumeRejection::InUse { placed: true, .. }, "{in_use}");
    assert_eq!(record(&cluster, "db:data").disposition, VolumeDisposition::Keep);
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    cluster.ok(delete_volume("db:data"));
}

#[test]
fn volume_of_deleted_vm_can_be_deleted() {
    let mut cluster = scene();
    stop(&mut cluster, 1);
    cluster.ok(delete("db"));
    cluster.ok(delete_volume("db:data"));
    let going = assignments_of(&cluster.state, NodeId(1)).deleted_volumes;
    assert_eq!(going[&vm("db")].values().collect::<Vec<_>>(), [&Epoch(1)]);
}

#[test]
fn abandoning_volume_frees_vm_for_new_instance() {
    let mut cluster = scene();
    let in_use = refused(cluster.apply(forget_volumes("db", None)));
    assert_matches!(in_use, VolumeRejection::InUse { placed: true, .. }, "{in_use}");
    cluster.ok(lost(1));
    cluster.ok(forget_volumes("db", None));
    assert_eq!(plan(&cluster.state, cluster.at).placements[0].node, NodeId(2));
    cluster.ok(place("db", 2, 2));
    let new = record(&cluster, "db:data");
    assert_eq!((new.node, new.instance, new.made), (NodeId(2), Epoch(2), Creation::Reserved));
    let none = refused(cluster.apply(forget_volumes("db", Some("other"))));
    assert_eq!(none, VolumeRejection::Unknown { id: id("db:other") });
    cluster.deploy("web", "a", spec(1));
    let none = refused(cluster.apply(forget_volumes("web", None)));
    assert_eq!(none, VolumeRejection::None { vm: vm("web") });
    let unknown = cluster.apply(forget_volumes("ghost", None));
    assert_eq!(unknown, Err(Rejection::UnknownVm { vm: vm("ghost") }));
}

#[test]
fn volume_grows_with_spec_and_never_shrinks() {
    let mut cluster = scene();
    cluster.deploy("db", "b", local(300));
    assert_eq!(record(&cluster, "db:data").size_mib, 300);
    // A reverted commit is deployed. The disk keeps its size.
    cluster.deploy("db", "a", local(100));
    assert_eq!(record(&cluster, "db:data").size_mib, 300);
    let kept: Vec<_> =
        cluster.state.oversized_volumes(&vm("db"), &local(100)).iter().map(ToString::to_string).collect();
    assert_eq!(
        kept,
        ["volume default/db:data stays at 300 MiB although the flake specifies 100 MiB: volumes do not \
             shrink"]
    );
    assert_eq!(cluster.state.oversized_volumes(&vm("db"), &local(300)), []);
    let too_large = cluster.apply(deploy(vec![definition("db", "c", local(1001))]));
    let shortage = Shortage { resource: Resource::DiskMib, needed: 1001, free: 1000 };
    assert_eq!(too_large, Err(no_room_on_n1("db", shortage)));
    // Growth is also checked after the VM was deleted.
    stop(&mut cluster, 1);
    cluster.ok(delete("db"));
    assert!(!cluster.state.vms.contains_key(&vm("db")));
    let too_large = cluster.apply(deploy(vec![definition("db", "c", local(1001))]));
    assert_matches!(too_large, Err(Rejection::InsufficientCapacity { .. }));
}

#[test]
fn volume_cannot_change_kind_image_or_name() {
    let mut cluster = scene();
    let ephemeral = with(&[("data", 100, VolumeKind::Ephemeral)]);
    let refusal = refused(cluster.apply(deploy(vec![definition("db", "b", ephemeral)])));
    assert_eq!(refusal, VolumeRejection::IsLocal { id: id("db:data") });
    let mut moved = local(100);
    moved.disks[0].image = "elsewhere.img".to_owned();
    let refusal = refused(cluster.apply(deploy(vec![definition("db", "b", moved)])));
    assert_matches!(refusal, VolumeRejection::OtherImage { .. }, "{refusal}");
    let mut renamed = local(100);
    renamed.disks[0].name = "other".to_owned();
    let refusal = refused(cluster.apply(deploy(vec![definition("db", "b", renamed)])));
    let owner = id("db:data");
    assert_eq!(refusal, VolumeRejection::ImageTaken { image: "data.img".to_owned(), owner });
}

#[test]
fn additional_volume_needs_new_placement() {
    let mut cluster = scene();
    let both = [("data", 100, VolumeKind::Local), ("more", 50, VolumeKind::Local)];
    cluster.deploy("db", "b", with(&both));

    assert_eq!(cluster.intent_on(1, "db"), Intent::Stop);
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    assert!(refused(cluster.apply(place("db", 2, 2))).to_string().contains("is on node 1"));
    cluster.ok(place("db", 1, 2));
    assert_matches!(cluster.intent_on(1, "db"), Intent::Run(_));
    assert_eq!(record(&cluster, "db:data").instance, Epoch(1));
    assert_eq!(record(&cluster, "db:more").instance, Epoch(2));
}

#[test]
fn vm_returns_to_host_of_readded_volume() {
    let mut cluster = scene();
    cluster.deploy("db", "b", spec(100));
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    cluster.ok(place("db", 2, 2));
    cluster.deploy("db", "a", local(100));
    assert_eq!(cluster.intent_on(2, "db"), Intent::Stop);
    cluster.ok(report(2, "db", 2, VmReport::Stopped));
    assert_eq!(plan(&cluster.state, cluster.at).placements[0].node, NodeId(1));
    // With volumes on two hosts, it could not run anywhere.
    cluster.ok(place("db", 1, 3));
    cluster.deploy("db", "b", spec(100));
    cluster.ok(report(1, "db", 3, VmReport::Stopped));
    cluster.deploy("db", "c", with(&[("more", 50, VolumeKind::Local)]));
    cluster.ok(place("db", 2, 4));
    let both = [("data", 100, VolumeKind::Local), ("more", 50, VolumeKind::Local)];
    let apart = refused(cluster.apply(deploy(vec![definition("db", "d", with(&both))])));
    assert_matches!(apart, VolumeRejection::OnSeveralHosts { .. }, "{apart}");
}

#[test]
fn volumes_use_disk_even_without_placement() {
    let mut cluster = scene();
    let both = [("data", 100, VolumeKind::Local), ("scratch", 50, VolumeKind::Ephemeral)];
    cluster.deploy("db", "b", with(&both));
    let used = |cluster: &Cluster| cluster.state.usage(NodeId(1)).disk_mib;
    assert_eq!(used(&cluster), 150);
    stop(&mut cluster, 1);
    assert_eq!(used(&cluster), 100, "the ephemeral volume ends with the placement");
    cluster.deploy("big", "a", with(&[("data", 901, VolumeKind::Local)]));
    let full = cluster.apply(place("big", 1, 1));
    let shortage = Shortage { resource: Resource::DiskMib, needed: 901, free: 900 };
    assert_eq!(full, Err(no_room_on_n1("big", shortage)));
    assert_eq!(plan(&cluster.state, cluster.at).placements[0].node, NodeId(2));
    // An existing volume is not counted twice.
    cluster.deploy("other", "a", with(&[("data", 880, VolumeKind::Local)]));
    cluster.ok(place("other", 1, 1));
    assert_eq!(cluster.state.needs(&vm("db"), &local(100)), Usage { disk_mib: 0, ..Usage::of(&spec(100)) });
}

#[test]
fn deletion_needs_stopped_vm_and_host_confirmation() {
    let mut cluster = scene();
    let in_use = refused(cluster.apply(delete_volume("db:data")));
    assert_eq!(in_use.to_string(), "volume default/db:data is in use: VM default/db is placed on a host");
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    let wanted = refused(cluster.apply(delete_volume("db:data")));
    assert_eq!(wanted.to_string(), "volume default/db:data is in use: VM default/db is meant to be running");
    cluster.ok(desired("db", Desired::Stopped));
    cluster.ok(delete_volume("db:data"));
    assert_eq!(cluster.ok(delete_volume("db:data")), Outcome::Unchanged);
    assert_eq!(record(&cluster, "db:data").disposition, VolumeDisposition::Delete);
    let going = assignments_of(&cluster.state, NodeId(1)).deleted_volumes;
    assert_eq!(going, [(vm("db"), [("data".parse().unwrap(), Epoch(1))].into())].into());
    // Until the volume is gone, the VM is not placed anywhere.
    cluster.ok(desired("db", Desired::Running));
    for node in [1, 2] {
        assert_matches!(refused(cluster.apply(place("db", node, 2))), VolumeRejection::Going { .. });
    }
    let waiting = plan(&cluster.state, cluster.at).waiting.remove(&vm("db")).unwrap();
    let reason = RefusalReason::VolumeGoing { volume: "data".parse().unwrap() };
    assert_matches!(&waiting, WaitingOn::Volume { reason: found, .. } if *found == reason, "{waiting}");
    let hint = "if that host does not return, run `blixard volume forget default/db:data` to stop waiting";
    assert!(waiting.to_string().ends_with(hint), "{waiting}");
    for (node, instance) in [(2, 1), (1, 2)] {
        assert!(cluster.apply(volume_gone(node, "db", "data", instance)).is_err());
    }
    cluster.ok(volume_gone(1, "db", "data", 1));
    assert!(cluster.state.volumes.is_empty());
    cluster.ok(place("db", 2, 2));
    assert_eq!(
        refused(cluster.apply(delete_volume("db:none"))),
        VolumeRejection::Unknown { id: id("db:none") }
    );
}

#[test]
fn volumes_outlive_vm_unless_discarded() {
    let mut cluster = scene();
    cluster.ok(delete("db"));
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    assert_eq!(record(&cluster, "db:data").made, Creation::Created);
    let leaving = Command::Membership(MembershipCommand::RemoveNode { node: NodeId(1) });
    cluster.ok(crate::fixture::register(3, &[crate::model::Role::Server]));
    let name = "n1".parse().unwrap();
    let kept = MembershipRejection::HasVolumes { name, volumes: 1 };
    assert_eq!(cluster.apply(leaving), Err(kept.into()));
    // A new VM with the same name gets the volume.
    cluster.deploy("db", "b", local(100));
    refused(cluster.apply(place("db", 2, 2)));
    cluster.ok(place("db", 1, 2));
    cluster.ok(discard("db"));
    cluster.ok(report(1, "db", 2, VmReport::Stopped));
    cluster.ok(report(1, "db", 2, VmReport::FilesGone));
    assert!(cluster.state.volumes.is_empty());
}

#[test]
fn discard_also_deletes_volumes_on_other_hosts() {
    let mut cluster = scene();
    cluster.deploy("db", "b", spec(100));
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    cluster.ok(place("db", 2, 2));
    cluster.ok(discard("db"));
    cluster.ok(report(2, "db", 2, VmReport::Stopped));
    cluster.ok(report(2, "db", 2, VmReport::FilesGone));
    assert_eq!(record(&cluster, "db:data").disposition, VolumeDisposition::Delete);
    cluster.ok(volume_gone(1, "db", "data", 1));
    assert!(cluster.state.volumes.is_empty());
}

#[test]
fn shared_volume_waits_for_lost_unfenced_writer() {
    let shared = |storage| NodeFacts { shared: [("media".parse().unwrap(), storage)].into(), ..facts(1000) };
    let wants = with(&[("media", 1, VolumeKind::Shared)]);
    let cases = [(SharedStorage::Unfenced, true), (SharedStorage::Fenced, false)];
    for ((storage, waits), removed) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
        for node in [1, 2] {
            cluster.ok(session(node, 1, shared(storage)));
        }
        cluster.deploy("db", "a", wants.clone());
        let none = refused(cluster.apply(place("db", 3, 1)));
        assert_eq!(none, VolumeRejection::NotShared { node: NodeId(3), name: "media".parse().unwrap() });
        cluster.ok(place("db", 1, 1));
        assert!(cluster.state.volumes.is_empty(), "shared volumes are not recorded");
        cluster.ok(lost(1));
        if removed {
            let node = NodeId(1);
            cluster.ok(register(3, &[Role::Server]));
            cluster.ok(Command::Membership(MembershipCommand::RemoveNode { node }));
            cluster.ok(Command::Membership(MembershipCommand::ForgetNode { node }));
        }
        if waits {
            let written = refused(cluster.apply(place("db", 2, 2)));
            assert_matches!(written, VolumeRejection::MayBeWritten { .. }, "{written}");
            let waiting = plan(&cluster.state, cluster.at).waiting.remove(&vm("db")).unwrap();
            assert!(waiting.to_string().contains("`blixard volume forget default/db:media`"), "{waiting}");
            let kept = refused(cluster.apply(delete("db")));
            assert_matches!(kept, VolumeRejection::MayBeWritten { .. }, "{kept}");
            cluster.ok(forget_volumes("db", Some("media")));
        }
        assert_eq!(plan(&cluster.state, cluster.at).placements[0].node, NodeId(2));
        cluster.ok(place("db", 2, 2));
    }
}

#[test]
fn additional_volume_must_fit_on_same_host() {
    let mut cluster = scene();
    cluster.deploy("other", "a", with(&[("data", 800, VolumeKind::Local)]));
    cluster.ok(place("other", 1, 1));
    let more = |mib| with(&[("data", 100, VolumeKind::Local), ("logs", mib, VolumeKind::Local)]);
    let before = cluster.state.vms.clone();
    for placed in [true, false] {
        let refused = cluster.apply(deploy(vec![definition("db", "b", more(101))]));
        let shortage = Shortage { resource: Resource::DiskMib, needed: 201, free: 200 };
        assert_eq!(refused, Err(no_room_on_n1("db", shortage)), "{placed}");
        if placed {
            assert_eq!(cluster.state.vms, before);
            stop(&mut cluster, 1);
        }
    }
    cluster.deploy("db", "b", more(100));
    assert_eq!(plan(&cluster.state, cluster.at).placements.len(), 0, "it is stopped");
}

#[test]
fn deletion_applies_to_named_instance_only() {
    let mut cluster = scene();
    stop(&mut cluster, 1);
    let delete = |instance| {
        Command::Volume(VolumeCommand::Delete { volume: id("db:data"), instance: Some(Epoch(instance)) })
    };
    assert_eq!(refused(cluster.apply(delete(2))), VolumeRejection::Unknown { id: id("db:data") });
    assert_eq!(record(&cluster, "db:data").disposition, VolumeDisposition::Keep);
    cluster.ok(delete(1));
    assert_eq!(record(&cluster, "db:data").disposition, VolumeDisposition::Delete);
}

#[test]
fn uncreated_volume_does_not_pin_vm() {
    let failed_under =
        |start, generation| report_of(1, daemon(1, start), "db", 1, host_failure(generation, "no mkfs.ext4"));
    let host_failed = |generation| failed_under(1, generation);
    let starts = || report(1, "db", 1, starting(1));
    let fetches =
        |generation| report(1, "db", 1, VmReport::Fetching { generation: GenerationNumber(generation) });
    // A new generation is deployed, and the host switches to it.
    let turns =
        || vec![starts(), deploy(vec![definition("db", "b", local(100))]), report(1, "db", 1, starting(2))];
    for (ends, free) in [
        (vec![host_failed(1)], true),
        (vec![starts(), host_failed(1)], true),
        (vec![starts(), fetches(1), host_failed(1)], true),
        (vec![lost(1)], true),
        (vec![report(1, "db", 1, VmReport::Stopped)], true),
        // The VM may have run by then and written data.
        (vec![starts(), lost(1)], false),
        (vec![starts(), report(1, "db", 1, failed(1, "boom"))], false),
        ([turns(), vec![host_failed(2)]].concat(), false),
        ([turns(), vec![fetches(2), lost(1)]].concat(), false),
        // A new daemon does not know what its predecessor created.
        (vec![starts(), session(1, 2, disk(1000)), failed_under(2, 1)], false),
        (vec![session(1, 2, disk(1000)), failed_under(2, 1)], true),
    ] {
        let mut cluster = hosts();
        cluster.deploy("db", "a", local(100));
        cluster.ok(place("db", 1, 1));
        let shown = format!("{ends:?}");
        for command in ends {
            cluster.ok(command);
        }
        assert_eq!(cluster.state.volumes.is_empty(), free, "{shown}");
        assert_eq!(cluster.apply(place("db", 2, 2)).is_ok(), free, "{shown}");
    }
    // A volume from an earlier placement is kept.
    let mut cluster = scene();
    cluster.ok(report(1, "db", 1, VmReport::Stopped));
    cluster.ok(place("db", 1, 2));
    cluster.ok(lost(1));
    assert_eq!(record(&cluster, "db:data").made, Creation::Created);
}

#[test]
fn next_start_creates_volume_after_interrupted_start() {
    let mut cluster = hosts();
    cluster.deploy("db", "a", local(100));
    cluster.ok(place("db", 1, 1));
    cluster.ok(report(1, "db", 1, starting(1)));
    cluster.deploy("db", "b", local(100));
    cluster.ok(report(1, "db", 1, starting(2)));
    assert_eq!(record(&cluster, "db:data").made, Creation::Begun);
    let Intent::Run(run) = cluster.intent_on(1, "db") else { panic!("the VM does not run") };
    let instance = VolumeInstance { epoch: Epoch(1), made: Creation::Reserved, rbd: None };
    assert_eq!(run.volumes, [("data".parse().unwrap(), instance)].into());
}
