//! Rejections of commands for volumes, snapshots, backups and moves.

use blixard_core::model::rejection::{DataRejection as Data, RenameObstacle, Unmovable, VolumeRejection};
use blixard_model::{Epoch, OperationId, VolumeId};

use super::*;

fn volume() -> VolumeId {
    parse("shop/web:data")
}

#[test]
fn lack_of_space_suggests_deleting_snapshots() {
    let full = Data::NoSpace { vm: web(), node: parse("n2"), wanted_mib: 2, free_mib: 1 };
    for rejected in [full, Data::TooManySnapshots { vm: web() }] {
        assert_hint(&status_of(rejected), Code::ResourceExhausted, "`blixard snapshot delete`");
    }
}

#[test]
fn hint_names_the_host_that_needs_attention() {
    assert_precondition(Data::OldHost { node: parse("n2") }, "upgrade blixardd on n2");
    assert_precondition(Data::HostLacksFeature { node: parse("n2") }, "upgrade blixardd on n2");
    let may_run = Data::MayRun { vm: web(), node: parse("n2") };
    assert_precondition(may_run, "powered off and run `blixard node lost n2 --confirm`");
    let lacks = Data::LacksVolume { volume: Box::new(volume()), host: "n1".to_owned(), node: parse("n2") };
    assert_precondition(lacks, "if n1 is lost, run `blixard volume forget shop/web:data`");
}

#[test]
fn rejected_snapshot_or_restore_names_the_next_step() {
    let volumes = || "data".to_owned();
    for (rejected, hint) in [
        (Data::NotLive { vm: web(), hypervisor: "firecracker".to_owned() }, "`blixard vm stop shop/web`"),
        (Data::OnSeveralHosts { vm: web() }, "`blixard volume list`"),
        (Data::SnapshotInUse { vm: web(), name: parse("daily") }, "`blixard operation list`"),
        (Data::NoSnapshotOf { vm: web(), generation: None }, "`blixard snapshot restore shop/web NAME`"),
        (Data::Replica { vm: web() }, "without `--with-data`"),
        (Data::OtherVolumes { vm: web(), volumes: volumes() }, "`--as`"),
        (Data::NoCommonVolume { vm: web(), volumes: volumes() }, "the same names in both VMs"),
        (Data::Committed { operation: OperationId(7) }, "`blixard operation wait 7`"),
        (Data::Blocked { vm: web() }, "`blixard vm explain shop/web`"),
        (Data::NoChoice { vm: web() }, "`blixard vm explain shop/web`"),
    ] {
        assert_precondition(rejected, hint);
    }
}

#[test]
fn rejected_backup_or_rehearsal_names_the_next_step() {
    for (rejected, hint) in [
        (Data::InvalidBackup, "`blixard backup list`"),
        (Data::NoSecret { secret: parse("shop/key") }, "`blixard secret set shop/key`"),
        (Data::ClusterSecret { secret: parse("shop/key"), vm: web() }, "different secrets"),
        (Data::NotIsolable { vm: web(), resource: "a device".to_owned() }, "name the other VMs"),
        (Data::CloneExists { vm: web() }, "give it another name"),
    ] {
        assert_precondition(rejected, hint);
    }
}

#[test]
fn rejected_move_suggests_the_flag_that_allows_it() {
    assert_precondition(Data::NoLiveMove { vm: web(), reason: "it has a share".to_owned() }, "`--restart`");
    let shares = Data::SharesElsewhere { vm: web(), host: "n1".to_owned() };
    assert_precondition(shares, "`blixard vm move shop/web --leave-directories`");
}

#[test]
fn hint_for_an_unmovable_vm_depends_on_the_reason() {
    for (reason, hint) in [
        (Unmovable::Never, "change that option"),
        (Unmovable::Task, "`blixard task cancel shop/web`"),
        (Unmovable::Updating, "`blixard deployment wait`"),
        (Unmovable::Nowhere, "when it starts"),
        (Unmovable::Volume, "`blixard volume list`"),
        (Unmovable::Place, "`blixard backup restore shop/web --node NODE`"),
    ] {
        assert_precondition(Data::Unmovable { vm: web(), reason }, hint);
    }
    let temporary = Data::Unmovable { vm: web(), reason: Unmovable::Temporary };
    assert_no_hint(&status_of(temporary), Code::FailedPrecondition);
}

#[test]
fn blocked_rename_names_the_former_vm() {
    let rename = |reason| Data::Rename { from: "shop/old".to_owned(), to: "shop/web".to_owned(), reason };
    assert_precondition(rename(RenameObstacle::PartOfFlake), "`blixard vm delete shop/old`");
    assert_precondition(rename(RenameObstacle::OldVmBusy), "`blixard vm show shop/old`");
    assert_precondition(Data::Renaming { vm: parse("shop/old") }, "`blixard volume forget shop/old`");
}

#[test]
fn abandoned_volume_is_deleted_by_its_instance() {
    let abandoned = VolumeRejection::Abandoned { id: volume(), instance: Epoch(3) };
    assert_precondition(abandoned, "`blixard volume delete shop/web:data --instance 3 --confirm`");
}

#[test]
fn volume_conflict_names_the_next_step() {
    let apart = VolumeRejection::OnSeveralHosts {
        vm: web(),
        one: parse("data"),
        node: NodeId(1),
        other: parse("logs"),
        elsewhere: NodeId(2),
    };
    let ambiguous =
        VolumeRejection::WhichHost { vm: web(), path: "/srv".to_owned(), hosts: "n1, n2".to_owned() };
    for (rejected, hint) in [
        (apart, "must be on one host"),
        (ambiguous, "`placement.constraints`"),
        (VolumeRejection::NeedsPath { id: volume() }, "deploy the VM first"),
        (VolumeRejection::IsShare { id: volume() }, "`blixard snapshot cp`"),
        (
            VolumeRejection::ImageTaken { image: "a.img".to_owned(), owner: volume() },
            "a different name and image",
        ),
        (
            VolumeRejection::MayBeWritten { host: NodeId(1), name: parse("data") },
            "make sure that it is powered off",
        ),
    ] {
        assert_precondition(rejected, hint);
    }
}
