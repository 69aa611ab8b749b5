//! `blixard node drain`.

use blixard_api::v1::node_verdict::{Merit, Verdict};
use blixard_api::v1::{
    ExplainVmResponse, NodeState, NodeVerdict, SetAdmissionResponse, StayingVm, Vm, VmStatus,
};

use super::daemon::{Daemon, Script};
use super::node::nodes;
use super::vm::vm;

/// Node `a` with one VM in the first frame, and the scheduler's verdict for node `b`.
fn script(frames: Vec<Vec<Vm>>, verdict: Verdict) -> Script {
    let mut nodes = nodes();
    nodes.nodes[0].state = NodeState::Draining.into();
    let staying = match &verdict {
        Verdict::Refusal(reason) => vec![StayingVm { vm: "shop/db".to_owned(), reason: reason.clone() }],
        Verdict::Merit(_) => Vec::new(),
    };
    let admitted = SetAdmissionResponse {
        node: "a".to_owned(),
        state: NodeState::Draining.into(),
        vms: 1,
        staying,
        ..Default::default()
    };
    let verdicts = vec![NodeVerdict { node: 2, name: "b".to_owned(), verdict: Some(verdict) }];
    let explained = ExplainVmResponse { verdicts, ..ExplainVmResponse::default() };
    Script { frames, nodes, admitted, explained, ..Script::default() }
}

fn db(node: &str, status: VmStatus) -> Vec<Vm> {
    vec![Vm { node: node.to_owned(), ..vm("shop/db", status) }]
}

fn movable() -> Script {
    let frames = vec![db("a", VmStatus::Healthy), db("a", VmStatus::Stopping), db("b", VmStatus::Starting)];
    script(frames, Verdict::Merit(Merit::default()))
}

fn pinned(frames: Vec<Vec<Vm>>) -> Script {
    script(frames, Verdict::Refusal("its volume is on a".to_owned()))
}

#[tokio::test]
async fn drain_prints_each_move() {
    let daemon = Daemon::start(movable());
    insta::assert_snapshot!(daemon.polling("node drain a").await, @"
    a: drained, 0 VMs
    --- stderr
    waiting up to 30m for 1 VM to leave a
    shop/db: stopping on a
    shop/db: starting on b
    --- exit 0
    ");
    assert!(daemon.calls().starts_with("a Draining, 1 at a time, until None ms"));
}

#[tokio::test]
async fn drain_with_deadline_waits_for_unmovable_vms() {
    let mut frames = vec![db("a", VmStatus::Healthy); 10];
    frames.push(db("", VmStatus::Pending));
    let daemon = Daemon::start(pinned(frames));
    assert_eq!(daemon.polling("node drain a --deadline 10m --max-parallel 3").await.code, 0);
    assert!(daemon.calls().starts_with("a Draining, 3 at a time, until Some(600000) ms"));
}

#[tokio::test]
async fn cancelled_drain_is_not_restarted() {
    let daemon = Daemon::start(Script { nodes: nodes(), ..movable() });
    let ran = daemon.polling("node drain a").await;
    assert!(ran.code == 8 && ran.err.ends_with("the drain was cancelled: a is now ready\n"), "{ran}");
    assert_eq!(daemon.calls().matches("Draining").count(), 1);
}

fn replicas(node: &str, status: VmStatus) -> Vec<Vm> {
    (0..14).map(|index| Vm { node: node.to_owned(), ..vm(&format!("shop/db-{index}"), status) }).collect()
}

fn many_pinned(frames: Vec<Vec<Vm>>) -> Daemon {
    let mut script = pinned(frames);
    let staying = |vm: Vm| StayingVm { vm: vm.vm, reason: "its volume is on a".to_owned() };
    script.admitted.staying = replicas("a", VmStatus::Healthy).into_iter().map(staying).collect();
    script.admitted.vms = 14;
    let refusal = Some(Verdict::Refusal("its volume is on a".to_owned()));
    let verdict = |node| NodeVerdict { node, name: format!("n{node}"), verdict: refusal.clone() };
    script.explained.verdicts = (2..40).map(verdict).collect();
    Daemon::start(script)
}

#[tokio::test]
async fn equal_vms_and_nodes_share_a_line() {
    let daemon = many_pinned(vec![replicas("a", VmStatus::Healthy)]);
    insta::assert_snapshot!(daemon.polling("node drain a").await.out, @"
    a: draining, 14 VMs
      shop/db-0 stays: its volume is on a
        and 13 more like it: shop/db-1, shop/db-2, shop/db-3, …
    ");
    insta::assert_snapshot!(daemon.blixard("node drain a --dry-run").await.out, @"
    a: would be drained, 14 VMs
      shop/db-0 would stay: n2: its volume is on a (and 37 more like it: n3, n4, n5, …)
        and 13 more like it: shop/db-1, shop/db-2, shop/db-3, …
    ");
    assert!(daemon.blixard("node drain a --dry-run --json").await.out.contains("n39: its volume"));
}

#[tokio::test]
async fn vms_that_a_deadline_stops_are_counted() {
    let frames = [("a", VmStatus::Healthy), ("a", VmStatus::Stopping), ("", VmStatus::Pending)]
        .map(|(node, status)| replicas(node, status));
    let printed = many_pinned(frames.into()).polling("node drain a --deadline 1m").await.err;
    assert!(printed.contains("shop/db-0: stopping on a\nleaving out lines like those above"), "{printed}");
    assert!(
        printed.ends_with("14 VMs left a, now pending: shop/db-0, shop/db-1, shop/db-10, …\n"),
        "{printed}"
    );
}

#[tokio::test]
async fn drain_of_an_empty_node_waits_for_copies_of_its_closures() {
    let mut script = movable();
    script.admitted.vms = 0;
    let sole_copies = vec![StayingVm { vm: "shop/db".to_owned(), reason: "b is copying it".to_owned() }];
    let copying = SetAdmissionResponse { copying: true, sole_copies, ..script.admitted.clone() };
    script.admitted_first.get_mut().extend([copying.clone(), copying]);
    let daemon = Daemon::start(script);
    insta::assert_snapshot!(daemon.polling("node drain a").await, @"
    a: drained, 0 VMs
    --- stderr
    waiting for a copy of the closure of shop/db, which only a has: b is copying it
    --- exit 0
    ");
    assert_eq!(daemon.calls().matches("Draining").count(), 3);
}
