//! The problems that notifications report.

use blixard_core::model::Eligibility;
use blixard_core::problems::{Measurements, NodeMeasurement, Space, derive};
use blixard_core::vm::state::exit::CONSOLE_TAIL;

use super::*;

/// Each problem as `SECONDS SUMMARY (COMMAND)`, with the time for which it must last.
fn problems(inputs: &Inputs, measured: &Measurements) -> Vec<String> {
    let found = derive(&inputs.view(), measured).findings().into_values().flatten();
    found
        .map(|finding| format!("{} {} ({})", finding.hold_ms / 1000, finding.summary, finding.command))
        .collect()
}

#[tokio::test]
async fn vms_of_a_lost_host_share_one_problem() {
    let bench = cluster();
    for number in 0..20 {
        run(&bench, &format!("app-{number}"), 2, healthy());
    }
    let mut inputs = Inputs::of(&bench);
    assert_eq!(problems(&inputs, &[].into()), [""; 0]);
    inputs.state.nodes.get_mut(&NodeId(2)).unwrap().presence = Presence::Lost;
    let expected = [
        "0 node n2 is lost (blixard node show n2)",
        "60 no other host has taken over 20 VMs of node n2, such as default/app-0 (blixard vm show default/app-0)",
    ];
    assert_eq!(problems(&inputs, &[].into()), expected);
}

#[tokio::test]
async fn drained_node_may_reboot_without_a_message() {
    let mut inputs = Inputs::of(&cluster());
    let node = inputs.state.nodes.get_mut(&NodeId(3)).unwrap();
    (node.presence, node.eligibility) = (Presence::Lost, Eligibility::Cordoned);
    inputs.observed.silent.insert(NodeId(2));
    let expected =
        ["60 node n2 does not respond (blixard node show n2)", "900 node n3 is lost (blixard node show n3)"];
    assert_eq!(problems(&inputs, &[].into()), expected);
}

#[tokio::test]
async fn console_output_stays_out_of_a_problem() {
    let bench = cluster();
    let reason = format!("exited with status 3{CONSOLE_TAIL}password");
    run(&bench, "web", 2, VmReport::Failed { generation: FIRST, reason: reason.as_str().into() });
    let mut inputs = Inputs::of(&bench);
    let record = inputs.state.rollouts.deployments.values_mut().next().unwrap();
    record.failure = Some(Failure::Vm { vm: "web".parse().unwrap(), cause: Cause::Reported(reason) });
    record.end = Some(DeploymentEnd { at: inputs.now, result: DeploymentResult::Failed });
    let found = problems(&inputs, &[].into());
    let is_clean = |line: &String| line.contains("exited with status 3") && !line.contains("password");
    assert!(found.len() == 2 && found.iter().all(is_clean), "{found:?}");
}

#[tokio::test]
async fn disk_without_a_measurement_has_not_recovered() {
    let inputs = Inputs::of(&cluster());
    let usage = |available_bytes: u64| {
        let disks =
            vec![Space { name: "/data".to_owned(), available_bytes, size_bytes: 100 << 20, inodes: None }];
        NodeMeasurement { disks, ..Default::default() }
    };
    let measured = [(NodeId(1), usage(50 << 20)), (NodeId(2), usage(3 << 20))].into();
    assert_eq!(
        problems(&inputs, &measured),
        ["0 node n2 has only 3 MiB free in /data (blixard gc --node n2 --only-blixard)"]
    );
    let subjects: Vec<_> = derive(&inputs.view(), &measured)
        .findings()
        .into_keys()
        .filter(|topic| topic.kind == blixard_core::problems::Kind::Disk)
        .map(|topic| topic.subject)
        .collect();
    assert_eq!(subjects, ["n2", "n3"]);
}

#[tokio::test]
async fn only_the_host_of_a_vm_can_report_its_full_volume() {
    let bench = cluster();
    let mut spec = blixard_model::Definition::minimal(1, 32);
    spec.disks = serde_json::from_str(r#"[{"name": "data", "image": "data.img", "sizeMib": 100}]"#).unwrap();
    let vm = bench.deployed_with("db", spec);
    bench.log.append(Command::Place { vm, node: NodeId(2), epoch: Epoch(1) });
    let reported = |host, volume: &str, free_mib: u64| {
        let volumes = vec![Space {
            name: volume.to_owned(),
            size_bytes: 100 << 20,
            available_bytes: free_mib << 20,
            inodes: None,
        }];
        let measured = [(NodeId(host), NodeMeasurement { volumes, ..Default::default() })].into();
        problems(&Inputs::of(&bench), &measured)
    };
    let full = "0 VM default/db has only 9 MiB free on volume data (blixard volume list)";
    assert_eq!(reported(2, "default/db:data", 9), [full]);
    for (host, volume, free_mib) in
        [(2, "default/db:data", 10), (3, "default/db:data", 9), (2, "default/db2:data", 9)]
    {
        assert_eq!(reported(host, volume, free_mib), [""; 0], "{host} {volume}");
    }
}
