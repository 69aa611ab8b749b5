//! Standby copies: which host must fetch one, which has one, and when it is released.

use std::assert_matches;

use blixard_model::{GenerationNumber, NodeId};

use crate::fencing::assignment::assignments_of;
use crate::fixture::{Cluster, copied, place, register, report, spec, standby, vm};
use crate::model::command::Outcome;
use crate::model::rejection::Rejection;
use crate::model::{ClosurePresence, Role, Standby};

/// `web` runs on host 1 of four.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000), (4, 1000)]);
    cluster.deploy_running("web", 1, spec(100));
    cluster
}

/// The standby hosts, newest first, with the generations that each has and must fetch.
fn shown(cluster: &Cluster) -> String {
    let each = |standby: &Standby| {
        let has: Vec<_> = standby.has.iter().map(ToString::to_string).collect();
        let set = assignments_of(&cluster.state, standby.node);
        let lacks = set.copies[&vm("web")].lacks.as_ref();
        let lacks = lacks.map_or_default(|lacks| format!(" gets {}", lacks.generation));
        format!("{}:{}{lacks}", standby.node, has.join("+"))
    };
    cluster.vm("web").standbys.iter().map(each).collect::<Vec<_>>().join(", ")
}

#[test]
fn old_copy_is_kept_until_new_one_exists() {
    let mut cluster = cluster();
    cluster.ok(standby("web", 1, Some(2)));
    assert_eq!(shown(&cluster), "2: gets 1");
    cluster.ok(standby("web", 1, Some(3)));
    assert_eq!(shown(&cluster), "3: gets 1", "the first one had nothing");
    cluster.ok(report(3, "web", 1, copied(1, None)));
    assert_eq!(shown(&cluster), "3:1");
    cluster.ok(standby("web", 1, Some(2)));
    assert_eq!(shown(&cluster), "2: gets 1, 3:1");
    cluster.ok(standby("web", 1, Some(4)));
    assert_eq!(shown(&cluster), "4: gets 1, 3:1", "the host that has the copy keeps it");
    cluster.ok(report(4, "web", 1, copied(1, Some("its disk is full"))));
    assert_eq!(shown(&cluster), "4: gets 1, 3:1");
    cluster.ok(report(4, "web", 1, copied(1, None)));
    assert_eq!(shown(&cluster), "4:1");
    assert_eq!(assignments_of(&cluster.state, NodeId(3)).copies, [].into());
}

#[test]
fn standby_fetches_new_generation_and_keeps_old() {
    let mut cluster = cluster();
    cluster.ok(standby("web", 1, Some(2)));
    cluster.ok(report(2, "web", 1, copied(1, None)));
    assert_eq!(cluster.vm("web").closure_at(NodeId(2)), ClosurePresence::Yes);
    cluster.deploy("web", "b", spec(100));
    assert_eq!(shown(&cluster), "2:1 gets 2");
    assert_eq!(cluster.vm("web").closure_at(NodeId(2)), ClosurePresence::Coming);
    cluster.ok(report(2, "web", 1, copied(2, None)));
    assert_eq!(shown(&cluster), "2:1+2");
    let kept = &assignments_of(&cluster.state, NodeId(2)).copies[&vm("web")].retained;
    assert_eq!(*kept, [1, 2].map(GenerationNumber).into());
}

#[test]
fn standby_becomes_host_or_source_after_failover() {
    let mut cluster = cluster();
    cluster.ok(standby("web", 1, Some(2)));
    cluster.ok(report(2, "web", 1, copied(1, None)));
    cluster.ok(crate::fixture::lost(1));
    let elsewhere = |node| {
        let mut cluster = cluster.clone();
        cluster.ok(place("web", node, 2));
        (shown(&cluster), cluster.assigned_run("web", node).sources)
    };
    assert_eq!(elsewhere(3), ("2:1".to_owned(), vec![NodeId(2), NodeId(1)]));
    assert_eq!(elsewhere(2), (String::new(), vec![NodeId(1)]));
}

#[test]
fn prefetch_report_must_match_request() {
    let mut cluster = cluster();
    cluster.ok(standby("web", 1, Some(2)));
    for (node, epoch, generation) in [(3, 1, 1), (2, 2, 1), (2, 1, 2)] {
        let refused = cluster.apply(report(node, "web", epoch, copied(generation, None)));
        assert_matches!(
            refused,
            Err(Rejection::OtherEpoch { .. }),
            "{node} {epoch} {generation}: {refused:?}"
        );
    }
    cluster.ok(report(2, "web", 1, copied(1, None)));
    assert_eq!(cluster.ok(report(2, "web", 1, copied(1, None))), Outcome::Unchanged);
}

#[test]
fn invalid_standby_requests_are_rejected() {
    let mut cluster = cluster();
    cluster.ok(register(5, &[Role::Server]));
    let mut refused = |command| cluster.apply(command).unwrap_err().to_string();
    assert_eq!(refused(standby("ghost", 1, Some(2))), "VM default/ghost does not exist");
    assert_eq!(refused(standby("web", 2, Some(2))), "VM default/web is not at epoch 2 on node 1");
    assert_eq!(
        refused(standby("web", 1, Some(1))),
        "VM default/web is placed on node 1 at epoch 1 and has not been stopped there"
    );
    assert_eq!(refused(standby("web", 1, Some(5))), "node 5 does not run VMs");
    assert_eq!(cluster.ok(standby("web", 1, None)), Outcome::Unchanged);
    cluster.ok(standby("web", 1, Some(2)));
    cluster.ok(standby("web", 1, None));
    assert_eq!(shown(&cluster), "");
}
