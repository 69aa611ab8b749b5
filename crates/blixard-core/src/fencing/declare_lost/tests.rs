use super::*;
use crate::fixture::{Cluster, keep_spec, lost, place, set_eligibility, spec, vm};
use crate::model::Eligibility;

fn shown(cluster: &Cluster, node: u64, reachability: Reachability) -> Vec<String> {
    let all = objections(&cluster.state, NodeId(node), reachability);
    all.iter()
        .map(|objection| format!("{}{objection}", if objection.forbids() { "! " } else { "" }))
        .collect()
}

#[test]
fn unresponsive_host_among_others_has_no_objections() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "web", spec(100));
    cluster.ok(place("web", 1, 1));
    assert_eq!(shown(&cluster, 1, Reachability::Unreachable), [] as [&str; 0]);
}

#[test]
fn reachable_host_is_blocking_objection() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    assert_eq!(
        shown(&cluster, 1, Reachability::Reachable),
        [
            "! the host is still reachable, so its VMs would be killed when its lease expires instead of being \
             shut down"
        ]
    );

    cluster.ok(lost(1));
    assert_eq!(shown(&cluster, 1, Reachability::Reachable), [] as [&str; 0], "it is already lost");
}

#[test]
fn only_eligible_host_is_blocking_objection() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "web", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster.ok(set_eligibility(2, Eligibility::Cordoned));
    assert_eq!(shown(&cluster, 2, Reachability::Unreachable), [] as [&str; 0], "nothing runs there");
    cluster.ok(set_eligibility(1, Eligibility::Cordoned));
    assert_eq!(shown(&cluster, 2, Reachability::Unreachable), [] as [&str; 0], "nothing runs there");
    assert_eq!(
        shown(&cluster, 1, Reachability::Unreachable),
        ["! no other host accepts VMs, so the 1 VM of this host would not run until it returns"]
    );
}

#[test]
fn unfenced_vms_warn_of_running_twice() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("web", "web", keep_spec(100));
    cluster.ok(place("web", 1, 1));
    assert_eq!(
        shown(&cluster, 1, Reachability::Unreachable),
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
