//! `vm explain` and `cluster rebalance`.

use std::assert_matches;

use blixard_api::v1::VmStatus;
use blixard_api::v1::node_verdict::Verdict;
use blixard_convert::{explanation_view, rebalance_view};
use blixard_core::model::HealthStatus;
use blixard_core::model::command::{Command, PlacementCommand};
use blixard_core::scheduler::explain::explain;
use blixard_core::scheduler::rebalance::plan::plan;

use crate::fixture::{Cluster, place, report, running, spec, vm};

#[test]
fn explanation_has_a_score_or_a_refusal_for_each_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 100), (2, 1000)]);
    cluster.deploy("web", "a", spec(500));
    let explanation = explain(&cluster.state, &vm("web"), cluster.at).unwrap();
    let view = explanation_view(&cluster.state, &vm("web"), cluster.vm("web"), &explanation);
    assert_eq!((view.status(), view.node.as_str(), view.best.as_str()), (VmStatus::Pending, "", "n2"));
    let verdict = |name| view.verdicts.iter().find(|host| host.name == name).unwrap().verdict.clone();
    assert_matches!(verdict("n1"), Some(Verdict::Refusal(reason)) if reason.contains("memory"), "{view:?}");
    assert_matches!(verdict("n2"), Some(Verdict::Merit(merit)) if !merit.has_closure, "{view:?}");
}

#[test]
fn rebalance_shows_its_moves_and_the_memory_use_before_and_after() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for name in ["a", "b"] {
        cluster.deploy(name, "a", spec(400));
        cluster.ok(place(name, 1, 1));
        cluster.ok(report(1, name, 1, running(1, HealthStatus::Healthy)));
    }
    let plan = plan(&cluster.state);
    let view = rebalance_view(&cluster.state, &plan);
    let moves: Vec<_> =
        view.moves.iter().map(|planned| (planned.from.as_str(), planned.to.as_str())).collect();
    let hosts: Vec<_> = view.hosts.iter().map(|host| (host.node.as_str(), host.now, host.then)).collect();
    assert_eq!((moves, view.under_way), (vec![("n1", "n2")], 0));
    assert_eq!(hosts, [("n1", 800, 400), ("n2", 0, 400)]);

    let moves = plan.moves.iter().map(|planned| (planned.vm.clone(), planned.epoch)).collect();
    cluster.ok(Command::Placement(PlacementCommand::Rebalance { moves, max_parallel: 1 }));
    assert_eq!(rebalance_view(&cluster.state, &plan).under_way, 1);
}
