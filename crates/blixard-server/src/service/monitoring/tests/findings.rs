//! The problems that notifications report.

use std::collections::BTreeMap;

use blixard_core::model::Eligibility;
use blixard_core::model::access::Policy;
use blixard_core::model::exit::CONSOLE_TAIL;
use blixard_core::model::ingress::Certificate;
use blixard_proto::v1::{DiskUsage, HostUsageResponse};

use super::*;
use crate::service::monitoring::findings::find;

/// Each problem as `SECONDS SUMMARY (COMMAND)`, with the time for which it must last.
fn problems(inputs: &Inputs, measured: &BTreeMap<NodeId, HostUsageResponse>) -> Vec<String> {
    let found = find(&inputs.view(), measured).into_values().flatten();
    found.map(|one| format!("{} {} ({})", one.hold_ms / 1000, one.summary, one.command)).collect()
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
        "60 no other host has taken over 20 VMs of node n2, such as default/app-0 (blixard vm explain default/app-0)",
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
    run(&bench, "web", 2, VmReport::Failed { generation: FIRST, reason });
    let found = problems(&Inputs::of(&bench), &[].into()).join("\n");
    assert!(
        found.contains("60 VM default/web has failed: exited with status 3") && !found.contains("password"),
        "{found}"
    );
}

#[tokio::test]
async fn disk_without_a_measurement_has_not_recovered() {
    let inputs = Inputs::of(&cluster());
    let usage = |available_bytes: u64| {
        let disks = vec![DiskUsage { directory: "/data".to_owned(), available_bytes, size_bytes: 100 << 20 }];
        HostUsageResponse { disks, ..Default::default() }
    };
    let measured = [(NodeId(1), usage(50 << 20)), (NodeId(2), usage(3 << 20))].into();
    assert_eq!(
        problems(&inputs, &measured),
        ["0 node n2 has only 3 MiB free in /data (blixard gc --node n2 --only-blixard)"]
    );
    let subjects: Vec<_> = find(&inputs.view(), &measured).into_keys().map(|topic| topic.subject).collect();
    assert_eq!(subjects, ["n2", "n3"]);
}

#[tokio::test]
async fn failed_renewal_is_a_problem() {
    let mut inputs = Inputs::of(&cluster());
    let policy =
        Policy::parse(r#"{"ingress": {"acme": {"email": "a@b.test", "acceptTerms": true}}}"#).unwrap();
    let (ingress, domain) = (&mut inputs.state.ingress, "a.test".parse().unwrap());
    ingress.policy = policy.ingress;
    ingress.routes.insert(
        "web".parse().unwrap(),
        serde_json::from_str(r#"{"http": {"domains": ["a.test"]}}"#).unwrap(),
    );
    ingress
        .certificates
        .insert(domain, Certificate { error: Some("refused".to_owned()), ..Certificate::default() });
    assert_eq!(
        problems(&inputs, &[].into()),
        ["0 the certificate for a.test has a problem: refused (blixard ingress list)"]
    );
}
