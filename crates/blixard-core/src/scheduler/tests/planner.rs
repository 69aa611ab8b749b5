//! Property tests of the incremental planner against a rebuilt one, and against its explanations.

use blixard_model::definition::Strategy as Order;
use blixard_model::{Revision, Sha256Hash};
use proptest::prelude::*;

use super::super::explain::explain;
use super::*;
use crate::cluster::state::version::SUPPORTED_VERSIONS;
use crate::fencing::assignment::{AffectedHosts, AssignmentSet, Index, Intent, assignments_of};
use crate::fixture::{begin_incarnation, set_eligibility, vm};
use crate::model::command::{Command, FenceCommand};
use crate::model::{Eligibility, LeaderStamp, Run};

const NODES: u64 = 4;
const VMS: u64 = 8;

/// A random event in a cluster.
#[derive(Debug, Clone)]
enum Happening {
    Deploy {
        vm: u64,
        memory_mib: u64,
        label: u8,
        near: u8,
        far: u8,
        pack: bool,
        priority: i32,
    },
    Desired(u64, bool),
    Delete(u64),
    Restart(u64),
    Move(u64),
    Report(u64, u8),
    PlaceAsPlanned,
    Place(u64, u64),
    /// A host becomes the standby.
    Standby(u64, u64),
    /// The standby host finishes its prefetch.
    Prefetched(u64),
    Session {
        node: u64,
        start: u64,
        memory_mib: u64,
        kvm: bool,
    },
    Eligibility(u64, bool),
    Lost(u64),
    Back(u64),
    Incarnation,
    EndQuarantine,
    /// A command that takes a revision but emits no event.
    Token,
}

fn happenings() -> impl Strategy<Value = Happening> {
    let vm = 0..VMS;
    let node = 1..=NODES;
    let deploy = (vm.clone(), 1..600_u64, 0..3_u8, 0..3_u8, 0..3_u8, any::<bool>(), -1..2_i32).prop_map(
        |(vm, memory_mib, label, near, far, pack, priority)| Happening::Deploy {
            vm,
            memory_mib,
            label,
            near,
            far,
            pack,
            priority,
        },
    );
    let session = (node.clone(), 1..3_u64, 200..1500_u64, any::<bool>())
        .prop_map(|(node, start, memory_mib, kvm)| Happening::Session { node, start, memory_mib, kvm });
    prop_oneof![
        6 => deploy,
        2 => (vm.clone(), any::<bool>()).prop_map(|(vm, runs)| Happening::Desired(vm, runs)),
        1 => vm.clone().prop_map(Happening::Delete),
        2 => vm.clone().prop_map(Happening::Restart),
        1 => vm.clone().prop_map(Happening::Move),
        6 => (vm.clone(), 0..4_u8).prop_map(|(vm, what)| Happening::Report(vm, what)),
        5 => Just(Happening::PlaceAsPlanned),
        2 => (vm.clone(), node.clone()).prop_map(|(vm, node)| Happening::Place(vm, node)),
        2 => (vm.clone(), node.clone()).prop_map(|(vm, node)| Happening::Standby(vm, node)),
        2 => vm.prop_map(Happening::Prefetched),
        3 => session,
        2 => (node.clone(), any::<bool>()).prop_map(|(node, open)| Happening::Eligibility(node, open)),
        1 => node.clone().prop_map(Happening::Lost),
        1 => node.prop_map(Happening::Back),
        1 => Just(Happening::Incarnation),
        2 => Just(Happening::EndQuarantine),
        1 => Just(Happening::Token),
    ]
}

/// The VMs that a host must run or stop.
fn epochs(set: &AssignmentSet) -> Vec<(&VmId, Epoch, bool)> {
    set.assignments
        .iter()
        .map(|(vm, assignment)| (vm, assignment.epoch, assignment.intent == Intent::Stop))
        .collect()
}

fn name(vm: u64) -> String {
    format!("vm{vm}")
}

/// Applies a random event. Rejections are ignored.
fn happen(cluster: &mut Cluster, happening: &Happening, planner: &mut Planner) {
    let authority = LeaderStamp { incarnation: cluster.state.incarnation(), term: 1 };
    let command = match *happening {
        Happening::Deploy { vm, memory_mib, label, near, far, pack, priority } => {
            let mut wanted = spec(memory_mib);
            // 0 means no label.
            let labels = |number: u8| {
                let some = (number > 0).then(|| ("app".to_owned(), number.to_string()));
                some.into_iter().collect::<BTreeMap<_, _>>()
            };
            wanted.labels = labels(label);
            (wanted.placement.affinity, wanted.placement.anti_affinity) = (labels(near), labels(far));
            wanted.placement.strategy = if pack { Order::Binpack } else { Order::Spread };
            wanted.placement.priority = priority;
            deploy(vec![definition(&name(vm), "a", wanted)])
        }
        Happening::Desired(vm, runs) => {
            desired(&name(vm), if runs { Desired::Running } else { Desired::Stopped })
        }
        Happening::Delete(vm) => delete(&name(vm)),
        Happening::Restart(vm) => crate::fixture::restart(&name(vm)),
        Happening::Move(number) => {
            let epoch = cluster.state.vms.get(&vm(&name(number))).map_or(Epoch(0), |vm| vm.last_epoch);
            Command::MoveVm { vm: vm(&name(number)), epoch }
        }
        Happening::Report(vm, what) => return send_report(cluster, vm, what),
        Happening::PlaceAsPlanned => {
            return cluster.place_all(planner.plan(&cluster.state, UnixMillis(u64::MAX)).placements);
        }
        Happening::Place(number, node) => {
            let epoch = cluster.state.vms.get(&vm(&name(number))).map_or(1, |vm| vm.last_epoch.0 + 1);
            place(&name(number), node, epoch)
        }
        Happening::Standby(number, node) => {
            let epoch = cluster.state.vms.get(&vm(&name(number))).map_or(0, |vm| vm.last_epoch.0);
            crate::fixture::standby(&name(number), epoch, Some(node))
        }
        Happening::Prefetched(number) => {
            let Some(vm) = cluster.state.vms.get(&vm(&name(number))) else { return };
            let Some(next) = vm.standbys.next.clone() else { return };
            let Some(session) = &cluster.state.nodes[&next.node].session else { return };
            let status = crate::fixture::copied(vm.target.0, None);
            report_of(next.node.0, session.daemon, &name(number), next.epoch.0, status)
        }
        Happening::Session { node, start, memory_mib, kvm } => {
            session(node, start, NodeFacts { kvm, ..facts(memory_mib) })
        }
        Happening::Eligibility(node, open) => {
            set_eligibility(node, if open { Eligibility::Open } else { Eligibility::Cordoned })
        }
        Happening::Lost(node) => {
            Command::Fence(FenceCommand::NodeLost { node: NodeId(node), stamp: authority })
        }
        Happening::Back(node) => {
            Command::Fence(FenceCommand::NodeBack { node: NodeId(node), stamp: authority })
        }
        Happening::Incarnation => begin_incarnation(cluster.state.incarnation().0 + 1, None),
        Happening::EndQuarantine => Command::Fence(FenceCommand::EndQuarantine { stamp: authority }),
        Happening::Token => {
            let revision = Revision(1);
            let digest = Sha256Hash([0; 32]);
            Command::CheckDigest { revision, digest, machine_version: SUPPORTED_VERSIONS.newest }
        }
    };
    let _ = cluster.apply(command);
    cluster.arm();
}

/// The VM's host sends a report.
fn send_report(cluster: &mut Cluster, number: u64, kind: u8) {
    let Some(Run::Placed { node, epoch, .. }) =
        cluster.state.vms.get(&vm(&name(number))).map(|vm| vm.run.clone())
    else {
        return;
    };
    let generation = cluster.vm(&name(number)).target.0;
    let status = match kind {
        0 => VmReport::Stopped,
        1 => failed(generation, "boom"),
        2 => running(generation, HealthStatus::Healthy),
        _ => crate::fixture::starting(generation),
    };
    let Some(session) = &cluster.state.nodes[&node].session else { return };
    let _ = cluster.apply(report_of(node.0, session.daemon, &name(number), epoch.0, status));
}

fn cluster() -> Cluster {
    Cluster::with_hosts(&(1..=NODES).map(|node| (node, 600 + 100 * node)).collect::<Vec<_>>())
}

/// The cluster and its planner after these events.
fn after(happenings: &[Happening]) -> (Cluster, Planner) {
    let mut cluster = cluster();
    let mut planner = Planner::default();
    for happening in happenings {
        happen(&mut cluster, happening, &mut planner);
    }
    (cluster, planner)
}

proptest! {
    #[test]
    fn incremental_planner_matches_rebuilt_planner(
        happenings in prop::collection::vec(happenings(), 1..60),
        looks in prop::collection::vec(any::<bool>(), 60),
    ) {
        let mut cluster = cluster();
        let mut planner = Planner::default();
        for (happening, look) in happenings.iter().zip(looks) {
            happen(&mut cluster, happening, &mut planner);
            if look {
                let now = UnixMillis(u64::MAX);
                prop_assert_eq!(planner.plan(&cluster.state, now), plan(&cluster.state, now));
                // Planning again gives the same result, so planning has no side effects.
                let again = planner.placements(&cluster.state, now);
                prop_assert_eq!(again.placements, plan(&cluster.state, now).placements);
            }
        }
    }

    #[test]
    fn incremental_index_matches_rebuilt_index(
        happenings in prop::collection::vec(happenings(), 1..60),
        looks in prop::collection::vec(any::<bool>(), 60),
    ) {
        let mut cluster = cluster();
        let mut planner = Planner::default();
        let mut index = Index::default();
        let granted = |cluster: &Cluster| -> Vec<_> {
            (1..=NODES).map(|node| assignments_of(&cluster.state, NodeId(node))).collect()
        };
        let mut before = granted(&cluster);
        for (happening, look) in happenings.iter().zip(looks) {
            happen(&mut cluster, happening, &mut planner);
            if look {
                let touched = index.follow(&cluster.state);
                let now = granted(&cluster);
                for node in 1..=NODES {
                    let at = usize::try_from(node - 1).unwrap();
                    prop_assert_eq!(&index.assignments(&cluster.state, NodeId(node)), &now[at]);
                    // The sources of a closure may change without notification.
                    let is_notified = match &touched {
                        AffectedHosts::All => true,
                        AffectedHosts::Hosts(hosts) => hosts.contains(&NodeId(node)),
                    };
                    prop_assert!(is_notified || epochs(&before[at]) == epochs(&now[at]), "host {} is not notified", node);
                }
                before = now;
            }
        }
    }

    #[test]
    fn standby_plan_is_accepted_and_converges(happenings in prop::collection::vec(happenings(), 1..60)) {
        let (mut cluster, mut planner) = after(&happenings);
        // Each standby copy reserves capacity, which affects the next choice.
        for _ in 0..VMS {
            let plan = planner.standbys(&cluster.state, None, usize::MAX);
            prop_assert_eq!(&plan, &Planner::of(&cluster.state).standbys(&cluster.state, None, usize::MAX));
            for StandbyChange { vm, epoch, node } in plan.changes {
                cluster.ok(crate::fixture::standby(&vm.to_string(), epoch.0, node.map(|node| node.0)));
            }
        }
        prop_assert_eq!(planner.standbys(&cluster.state, None, usize::MAX).changes, []);
    }

    #[test]
    fn batched_placements_match_single_plan(
        happenings in prop::collection::vec(happenings(), 1..60),
        most in 1..4_usize,
    ) {
        let (cluster, mut planner) = after(&happenings);
        let now = UnixMillis(u64::MAX);
        let at_once = plan(&cluster.state, now).placements;
        let some = planner.next_placements(&cluster.state, now, most).placements;
        prop_assert_eq!(&some[..], &at_once[..most.min(at_once.len())]);
        prop_assert_eq!(planner.plan(&cluster.state, now).placements, at_once);
    }

    #[test]
    fn chosen_host_matches_explanation(happenings in prop::collection::vec(happenings(), 1..60)) {
        let (cluster, _) = after(&happenings);
        let made = plan(&cluster.state, UnixMillis(u64::MAX));
        // Only the first placement is decided in exactly this state.
        if let Some(first) = made.placements.first() {
            let explanation = explain(&cluster.state, &first.vm, UnixMillis(u64::MAX)).unwrap();
            prop_assert_eq!(explanation.best, Some(first.node));
        }
        for (id, waiting) in &made.waiting {
            let explanation = explain(&cluster.state, id, UnixMillis(u64::MAX)).unwrap();
            if made.placements.is_empty() && matches!(waiting, WaitingOn::Host { .. }) {
                prop_assert_eq!(explanation.best, None);
                prop_assert!(explanation.verdicts.iter().all(|verdict| verdict.result.is_err()));
            }
        }
    }
}

#[test]
fn planner_rebuilds_after_events_expire() {
    let mut cluster = cluster();
    let mut planner = Planner::default();
    cluster.deploy("web", "a", spec(100));
    planner.plan(&cluster.state, UnixMillis(0));
    for _ in 0..crate::model::EVENTS_KEPT {
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(desired("web", Desired::Running));
    }
    cluster.deploy("db", "a", spec(100));
    assert!(cluster.state.events_after(Revision(1)).is_err());
    assert_eq!(planner.plan(&cluster.state, UnixMillis(0)), plan(&cluster.state, UnixMillis(0)));
}
