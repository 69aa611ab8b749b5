//! Deleting a VM with its files, which the host must confirm.

use blixard_model::{Epoch, NodeId};

use crate::apply::tests::scene;
use crate::fencing::assignment::assignments_of;
use crate::fixture::{Cluster, back, delete, discard, lost, place, report, spec, vm};
use crate::model::VmReport;
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;

/// A VM that ran on host 1 and has stopped.
fn stopped() -> Cluster {
    let mut cluster = scene();
    cluster.deploy("web", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster.ok(crate::fixture::desired("web", crate::model::Desired::Stopped));
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    cluster
}

fn discarded_on(cluster: &Cluster, node: u64) -> Vec<(String, Epoch)> {
    let set = assignments_of(&cluster.state, NodeId(node));
    set.discarded.into_iter().map(|(vm, epoch)| (vm.to_string(), epoch)).collect()
}

fn is_there(cluster: &Cluster) -> bool {
    cluster.state.vms.contains_key(&vm("web"))
}

#[test]
fn vm_is_removed_after_host_deletes_files() {
    let mut cluster = stopped();
    cluster.ok(discard("web"));
    assert!(is_there(&cluster));
    assert_eq!(discarded_on(&cluster, 1), [("default/web".to_owned(), Epoch(1))]);
    assert_eq!(discarded_on(&cluster, 2), []);
    cluster.ok(report(1, "web", 1, VmReport::FilesGone));
    assert!(!is_there(&cluster));
}

#[test]
fn files_are_kept_while_vm_is_placed() {
    let mut cluster = scene();
    cluster.ok(discard("placed"));
    assert_eq!(discarded_on(&cluster, 1), []);
    let early = Rejection::OtherEpoch { vm: vm("placed"), node: NodeId(1), epoch: Epoch(1) };
    assert_eq!(cluster.apply(report(1, "placed", 1, VmReport::FilesGone)), Err(early));
    cluster.ok(report(1, "placed", 1, VmReport::Stopped));
    assert_eq!(discarded_on(&cluster, 1).len(), 1);
    cluster.ok(report(1, "placed", 1, VmReport::FilesGone));
    assert!(!cluster.state.vms.contains_key(&vm("placed")));
}

#[test]
fn files_gone_needs_request_host_and_epoch() {
    let mut cluster = stopped();
    let refused =
        |node, epoch| Err(Rejection::OtherEpoch { vm: vm("web"), node: NodeId(node), epoch: Epoch(epoch) });
    assert_eq!(cluster.apply(report(1, "web", 1, VmReport::FilesGone)), refused(1, 1));
    cluster.ok(discard("web"));
    assert_eq!(cluster.apply(report(2, "web", 1, VmReport::FilesGone)), refused(2, 1));
    assert_eq!(cluster.apply(report(1, "web", 0, VmReport::FilesGone)), refused(1, 0));
    assert!(is_there(&cluster));
}

#[test]
fn never_placed_vm_is_deleted_immediately() {
    let mut cluster = scene();
    cluster.ok(discard("idle"));
    assert!(!cluster.state.vms.contains_key(&vm("idle")));
}

#[test]
fn discarding_files_can_be_added_but_not_withdrawn() {
    let mut cluster = scene();
    cluster.ok(delete("placed"));
    cluster.ok(discard("placed"));
    assert_eq!(cluster.apply(delete("placed")), Ok(Outcome::Unchanged));
    cluster.ok(report(1, "placed", 1, VmReport::Stopped));
    assert_eq!(discarded_on(&cluster, 1).len(), 1);
}

#[test]
fn second_deletion_leaves_files_on_lost_host() {
    let mut cluster = stopped();
    cluster.ok(discard("web"));
    assert_eq!(cluster.apply(delete("web")), Ok(Outcome::Unchanged), "its host is deleting the files");
    cluster.ok(lost(1));
    assert_eq!(cluster.apply(discard("web")), Ok(Outcome::Unchanged));
    assert!(is_there(&cluster));
    cluster.ok(delete("web"));
    assert!(!is_there(&cluster));
    cluster.ok(back(1));
    assert_eq!(discarded_on(&cluster, 1), []);
    cluster.deploy("web", "a", spec(100));
}
