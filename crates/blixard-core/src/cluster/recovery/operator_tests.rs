//! Tests of the operator's confirmations, and of the steps that follow a recovery.

use blixard_model::definition::{Definition, VolumeKind};

use super::*;
use crate::fixture::{Cluster, facts, keep_spec, place, register, session, spec, volume};
use crate::model::{Departure, Quarantine, Role};

const NOW: UnixMillis = UnixMillis(1_767_225_660_000);

/// n1 is the survivor. n2 runs a VM without a deadline, and n3 a VM with a volume.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 4096), (2, 4096), (3, 4096)]);
    cluster.ok(register(1, &[Role::Server, Role::Host]));
    cluster.deploy("kept", "a", keep_spec(64));
    cluster.deploy("db", "b", Definition { disks: vec![volume("data", 10, VolumeKind::Local)], ..spec(64) });
    cluster.ok(place("kept", 2, 1));
    cluster.start_on("db", 3, 1);
    cluster
}

fn recover(cluster: &mut Cluster, off: &[&str]) -> Result<Recovery, CannotRecover> {
    let off: Vec<NodeName> = off.iter().map(|name| name.parse().unwrap()).collect();
    let recovery = plan(&cluster.state, NodeId(1), NOW)?.with_nodes_off(&cluster.state, &off)?;
    for command in recovery.commands() {
        cluster.ok(command);
    }
    Ok(recovery)
}

#[test]
fn unconfirmed_node_keeps_its_vm_and_stays_listed() {
    let mut cluster = cluster();
    let recovery = recover(&mut cluster, &[]).unwrap();
    assert_eq!(cluster.vm("kept").run.host(), Some(NodeId(2)));
    assert_eq!(cluster.state.nodes[&NodeId(2)].departure, Departure::NotRequested);
    assert!(recovery.to_string().contains("default/kept may still run on n2"), "{recovery}");
    assert_eq!(
        recovery.next_steps()[1..3],
        ["blixard node lost n2 --confirm  # only once n2 is off", "blixard node remove n2"]
    );
}

#[test]
fn confirmed_node_is_removed_unless_it_has_volumes() {
    let mut cluster = cluster();
    let steps = recover(&mut cluster, &["n2", "n3", "n2"]).unwrap().next_steps();
    assert_eq!(cluster.vm("kept").run.host(), None);
    let departure = |node| cluster.state.nodes[&NodeId(node)].departure;
    assert_eq!([2, 3].map(departure), [Departure::Requested, Departure::NotRequested]);
    assert_eq!(steps[1], "blixard cluster token create --node n3");
    assert!(steps[4].starts_with("#   blixard backup restore default/db"), "{steps:?}");
    assert!(steps[5].starts_with("#   blixard volume forget default/db:data --confirm"), "{steps:?}");
    assert_eq!(steps[6], "#   blixard node remove n3");
    assert!(
        steps[8].starts_with("blixard deploy ") && steps[8].ends_with("default/db, default/kept"),
        "{steps:?}"
    );
}

#[test]
fn quarantine_is_skipped_only_if_every_other_node_is_off() {
    for (off, expected) in [(&["n2"][..], Quarantine::Waiting), (&["n2", "n3"], Quarantine::Over)] {
        let mut cluster = cluster();
        let recovery = recover(&mut cluster, off).unwrap();
        if let Some(command) = recovery.end_of_quarantine(cluster.state.applied.term) {
            cluster.ok(command);
        }
        assert_eq!(cluster.state.fencing.quarantine, expected, "{off:?}");
    }
}

#[test]
fn survivor_cannot_be_confirmed_off() {
    assert_eq!(recover(&mut cluster(), &["n1"]), Err(CannotRecover::SurvivorOff("n1".parse().unwrap())));
}

#[test]
fn closures_are_not_fetched_from_cut_off_nodes() {
    let mut cluster = cluster();
    recover(&mut cluster, &["n2"]).unwrap();
    cluster.state.fencing.quarantine = Quarantine::Over;
    cluster.ok(session(1, 2, facts(4096)));
    cluster.ok(place("kept", 1, cluster.vm("kept").last_epoch.next().0));
    assert_eq!(cluster.assigned_run("kept", 1).sources, [NodeId(0); 0]);
}
