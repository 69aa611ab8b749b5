//! The output of a deployment of many VMs.

use blixard_api::v1::deploy_event::{Accepted, Event, Finished};
use blixard_api::v1::{DeployEvent, DeployedVm, Stage, VmChange};

use super::deploy::{Events, deploy, event, stage};
use super::nix::FakeNix;

/// Of 120 replicas, the last 20 fail: one in its own way.
fn events() -> Events {
    let name = |index: usize| format!("default/web-{index}");
    let vm = |index| DeployedVm { vm: name(index), generation: 2, change: VmChange::Changed.into() };
    let accepted = Accepted { deployment_id: "0f".repeat(16), vms: (0..120).map(vm).collect(), number: 0 };
    let mut events = vec![event(Event::Accepted(accepted))];
    for index in 0..120 {
        let node = format!("n{}", index % 40);
        events.push(stage(&name(index), Stage::Starting, &node, ""));
        events.push(match index {
            ..100 => stage(&name(index), Stage::Healthy, &node, ""),
            110 => stage(&name(index), Stage::Failed, &node, "exited with status 2"),
            _ => stage(&name(index), Stage::Failed, &node, "exited with status 1"),
        });
    }
    events.push(event(Event::Finished(Finished { good: false })));
    events
}

#[tokio::test]
async fn equal_vms_share_a_line_and_a_different_one_keeps_its_own() {
    let printed = deploy(events(), &FakeNix::new(), "").await.err;
    assert!(printed.lines().count() <= 25, "{printed}");
    for expected in [
        "VM default/web-0: generation 2 (changed)\n  and 119 more like it: default/web-1, ",
        "\n60 of 120 VMs are done\n",
        "\n108 of 120 VMs are done, 8 of them without success\n",
        "\ndefault/web-110: failed on n30: exited with status 2\n",
        "left out 236 lines",
        "and 18 more like it: default/web-101, ",
    ] {
        assert!(printed.contains(expected), "no {expected:?} in {printed}");
    }
}

#[tokio::test]
async fn unchanged_vms_have_no_progress_to_count() {
    let mut events = events();
    if let Some(Ok(DeployEvent { event: Some(Event::Accepted(accepted)) })) = events.first_mut() {
        accepted.vms.iter_mut().for_each(|vm| vm.change = VmChange::Unchanged.into());
    }
    let printed = deploy(events, &FakeNix::new(), "").await.err;
    assert!(!printed.contains("VMs are done"), "{printed}");
}

#[tokio::test]
async fn wide_output_has_every_line() {
    let printed = deploy(events(), &FakeNix::new(), "-o wide").await.err;
    assert_eq!(printed.matches(": starting on ").count(), 120);
    assert!(!printed.contains("like"), "{printed}");
}
