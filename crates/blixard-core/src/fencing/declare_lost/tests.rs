use blixard_model::definition::OnPartition;

use super::*;
use crate::fixture::{Cluster, lost, place, spec, vm};
use crate::model::Eligibility;
use crate::model::command::{Command, FenceCommand};

fn said(cluster: &Cluster, node: u64, answers: Reachability) -> Vec<String> {
    let all = objections(&cluster.state, NodeId(node), answers);
    all.iter().map(|one| format!("{}{one}", if one.forbids() { "! " } else { "" })).collect()
}

fn cordon(node: u64) -> Command {
    Command::Fence(FenceCommand::SetEligibility { node: NodeId(node), eligibility: Eligibility::Cordoned })
}

#[test]
fn unresponsive_host_among_others_has_no_objections() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "web", spec(100));
    cluster.ok(place("web", 1, 1));
    assert_eq!(said(&cluster, 1, Reachability::Unreachable), [] as [&str; 0]);
}

#[test]
fn reachable_host_is_blocking_objection() {
    let cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let against = said(&cluster, 1, Reachability::Reachable);
    assert_eq!(
        against,
        [
            "! the host is still reachable, so its VMs would be killed when its lease expires instead of being \
             shut down"
        ]
    );
    let mut cluster = cluster;
    cluster.ok(lost(1));
    assert_eq!(said(&cluster, 1, Reachability::Reachable), [] as [&str; 0], "it is already lost");
}

#[test]
fn only_eligible_host_is_blocking_objection() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "web", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster.ok(cordon(2));
    assert_eq!(said(&cluster, 2, Reachability::Unreachable), [] as [&str; 0], "nothing runs there");
    cluster.ok(cordon(1));
    assert_eq!(said(&cluster, 2, Reachability::Unreachable), [] as [&str; 0], "nothing runs there");
    assert_eq!(
        said(&cluster, 1, Reachability::Unreachable),
        ["! no other host accepts VMs, so the 1 VM of this host would not run until it returns"]
    );
}

#[test]
fn unfenced_vms_warn_of_running_twice() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let mut kept = spec(100);
    kept.placement.on_partition = OnPartition::Keep;
    cluster.deploy("web", "web", kept);
    cluster.ok(place("web", 1, 1));
    assert_eq!(
        said(&cluster, 1, Reachability::Unreachable),
        [
            "! no other host accepts VMs, so the 1 VM of this host would not run until it returns",
            "the host's lease never expires, so its VMs will run twice unless it is powered off",
            "default/web may still be running on this host, and would then run twice; make sure that the host is \
             powered off",
        ]
    );
    let two = Objection::Kept(vec![vm("a"), vm("b")]).to_string();
    assert_eq!(
        two,
        "default/a, default/b may still be running on this host, and would then run twice; make sure that the \
         host is powered off"
    );
}
