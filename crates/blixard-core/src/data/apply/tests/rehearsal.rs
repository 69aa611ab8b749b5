//! Rehearsals, and the verification of backups.

use blixard_model::definition::CheckTarget;

use super::*;

fn rehearse(spec: Definition) -> Command {
    Command::Rehearse(deploy_of(vec![definition("db", "two", spec)]))
}

#[test]
fn clone_boots_beside_its_copy_and_is_removed() {
    for health in [HealthStatus::Healthy, HealthStatus::Unhealthy { reason: "no table".into() }] {
        let mut cluster = cluster();
        let before = (cluster.vm("db").clone(), cluster.state.volumes.clone());
        cluster.ok(rehearse(database()));
        assert_eq!(cluster.waiting("rehearsal-1").unwrap(), "waiting for rehearsal 1");
        cluster.finish(OperationPhase::Copying);
        assert_eq!(
            cluster.orders(1).operations[&vm("db")].step,
            Some(Step::Install { vm: vm("rehearsal-1"), kept: None })
        );
        cluster.finish(OperationPhase::Installing);
        assert_eq!(scheduler::plan(&cluster.state, cluster.at).placements[0].node, NodeId(1));
        cluster.boot("rehearsal-1", 1, health.clone());
        cluster.halt("rehearsal-1");
        cluster.ok(report(1, "rehearsal-1", 2, VmReport::FilesGone));
        assert_eq!(cluster.result().reason(), (health != HealthStatus::Healthy).then_some("no table"));
        assert_eq!((cluster.vm("db").clone(), cluster.state.volumes.clone()), before);
        assert_eq!(cluster.state.vms.len(), 1);
    }
}

#[test]
fn clone_is_isolated_and_skips_checks_of_the_real_vm() {
    let mut cluster = cluster();
    cluster.refuses(rehearse(Definition { vsock_cid: Some(9), ..database() }), "cannot boot in isolation");
    let mut checked = database();
    checked.health.checks.push(CheckTarget::Tcp { address: "192.0.2.1:80".to_owned() }.into());
    cluster.ok(rehearse(checked));
    let spec = cluster.state.target_spec(cluster.vm("rehearsal-1")).unwrap();
    assert!(spec.isolated && spec.health.checks.is_empty() && cluster.operation().warning.is_some());
    cluster.ok(cancel(1));
    assert_eq!(cluster.state.vms.len(), 1);
}

#[test]
fn backup_of_an_undeployed_vm_is_only_restored() {
    let mut cluster = Cluster::with_hosts(&[(1, 1024)]);
    cluster.add_repository();
    cluster.ok(begin(OperationRequest::Verify(restore::download(1, "data.img"))));
    assert!(cluster.operation().warning.as_ref().unwrap().contains("not booted"));
    cluster.finish(OperationPhase::Copying);
    assert_eq!(cluster.result(), OperationResult::Succeeded);
    assert!(cluster.state.volumes.is_empty());
}
